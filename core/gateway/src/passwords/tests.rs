//! Tests of the rate limit, the queues and the caches of passwords, in simulated time.

use super::*;

fn submit(passwords: &mut Passwords, id: u64, host: u8, password: &str) {
    submit_as(passwords, id, (host, "root"), password);
}

fn submit_as(passwords: &mut Passwords, id: u64, (host, user): (u8, &str), password: &str) {
    let job = PasswordJob::Verify { password: password.into(), hash: Some(format!("hash of {user}")) };
    passwords.submit(Time::ZERO, RequestId(id), (Some([10, 0, 0, host].into()), Tenant::of_user(user)), job);
}

/// Runs jobs until none is ready. Returns the number of jobs run, and the completed requests.
fn run(passwords: &mut Passwords, now: Time) -> (usize, Vec<u64>) {
    let mut jobs = 0;
    passwords.advance(now);
    while let Some(PasswordJob::Verify { password, hash }) = passwords.untaken_jobs.pop_front() {
        jobs += 1;
        passwords.finish(now, Some(PasswordResult { hash: hash.filter(|_| password == "right"), entropy: [1; 32] }));
    }
    (jobs, passwords.done.drain(..).map(|(request, _)| request.0).collect())
}

/// A login, with the time at which it is sent. Each password is correct only if it is `right`.
struct Login {
    at: Time,
    host: u8,
    user: String,
    password: String,
}

impl Login {
    fn new(millis: u64, host: u8, user: &str, password: &str) -> Self {
        Self { at: Time::ZERO + Nanos::millis(millis), host, user: user.into(), password: password.into() }
    }
}

/// Runs `logins` in simulated time, with a driver that needs `hash_time` for each job. Returns the times at which
/// logins were accepted, by their position in `logins`.
fn simulate(logins: &[Login], hash_time: Nanos) -> BTreeMap<usize, Time> {
    let mut passwords = Passwords::default();
    let mut unsent = Vec::from_iter(logins.iter().enumerate());
    unsent.sort_by_key(|(_, login)| login.at);
    let mut unsent = VecDeque::from(unsent);
    let mut running: VecDeque<(Time, Option<String>)> = VecDeque::new();
    let mut accepted = BTreeMap::new();
    loop {
        let next_login = unsent.front().map(|(_, login)| login.at);
        let end_of_job = running.front().map(|(end, _)| *end);
        let Some(now) = [next_login, end_of_job, passwords.deadline].into_iter().flatten().min() else {
            return accepted;
        };
        if let Some((_, hash)) = running.pop_front_if(|(end, _)| *end == now) {
            passwords.finish(now, Some(PasswordResult { hash, entropy: [1; 32] }));
        } else if let Some((id, login)) = unsent.pop_front_if(|(_, login)| login.at == now) {
            let hash = Some(format!("hash of {}", login.user));
            let job = PasswordJob::Verify { password: login.password.clone(), hash };
            let caller = (Some([10, 0, 0, login.host].into()), Tenant::of_user(&login.user));
            passwords.submit(now, RequestId(id as u64), caller, job);
        } else {
            passwords.advance(now);
        }
        while let Some(PasswordJob::Verify { password, hash }) = passwords.untaken_jobs.pop_front() {
            running.push_back((now + hash_time, hash.filter(|_| password == "right")));
        }
        for (request, result) in passwords.done.drain(..) {
            if matches!(result, Ok(Some(_))) {
                accepted.insert(request.0 as usize, now);
            }
        }
    }
}

/// How long `ada` waits for a login after 20 s in which her address has sent ten guesses per second.
fn wait_during_guesses(guessed_user: fn(u64) -> String, is_cached: bool, hash_time: Nanos) -> Option<Nanos> {
    let mut logins = vec![Login::new(25_010, 1, "ada", "right")];
    if is_cached {
        logins.push(Login::new(0, 1, "ada", "right"));
    }
    logins.extend((50..400).map(|number| Login::new(100 * number, 1, &guessed_user(number), &number.to_string())));
    simulate(&logins, hash_time).get(&0).map(|accepted_at| accepted_at.since(logins[0].at))
}

#[test]
fn ten_guesses_per_second_do_not_delay_a_user_at_the_same_address() {
    let same_user: fn(u64) -> String = |_| "ada".to_owned();
    let other_users: fn(u64) -> String = |number| format!("user {number}");
    for guessed_user in [same_user, other_users] {
        // A first login needs a driver that keeps up with the guesses. A cached password does not.
        for (is_cached, hash_millis) in [(false, 1), (false, 180), (true, 1), (true, 180), (true, 1000)] {
            let wait = wait_during_guesses(guessed_user, is_cached, Nanos::millis(hash_millis));
            assert!(wait.is_some_and(|wait| wait < Nanos::millis(500)), "{is_cached} {hash_millis}: {wait:?}");
        }
    }
}

/// Sends `rounds` guesses for a cached password from each of `hosts` addresses, and then a last round in which
/// the last address has the correct one. Returns how long the attacker waits until it is confirmed.
fn time_to_confirm_a_guess(hosts: u8, rounds: u64, hash_time: Nanos) -> Option<Nanos> {
    let mut logins = vec![Login::new(0, 1, "ada", "right")];
    for round in 0..rounds {
        logins.extend((1..=hosts).map(|host| Login::new(2000, host, "ada", &format!("{host} {round}"))));
    }
    logins.extend((1..hosts).map(|host| Login::new(2000, host, "ada", "last guess")));
    logins.push(Login::new(2000, hosts, "ada", "right"));
    let last = logins.len() - 1;
    simulate(&logins, hash_time).get(&last).map(|accepted_at| accepted_at.since(logins[last].at))
}

#[test]
fn the_cache_does_not_let_one_address_guess_faster() {
    for hash_millis in [1, 1000] {
        let time = time_to_confirm_a_guess(1, 100, Nanos::millis(hash_millis));
        assert_eq!(time, Some(Nanos::secs(6)), "{hash_millis}");
    }
}

#[test]
fn the_cache_does_not_let_many_addresses_guess_faster() {
    // The rate limit of each address alone would confirm the guess after 0.6 s.
    let time = time_to_confirm_a_guess(100, 10, Nanos::millis(100));
    assert!(time.is_none_or(|time| time > Nanos::secs(5)), "{time:?}");
}

#[test]
fn correct_passwords_do_not_count_toward_the_rate_limit() {
    let logins = Vec::from_iter((0..300).map(|number| Login::new(0, 1, &(number % 100).to_string(), "right")));
    let accepted = simulate(&logins, Nanos::millis(10));
    assert_eq!(accepted.len(), logins.len());
    assert!(accepted.values().all(|time| *time <= Time::ZERO + Nanos::secs(1)));
}

#[test]
fn a_first_login_waits_for_only_one_guess_when_its_address_has_queued_many_for_another_user() {
    let passwords = &mut Passwords::default();
    (0..1000).for_each(|id| submit(passwords, id, 1, &id.to_string()));
    run(passwords, Time::ZERO);
    submit_as(passwords, 2000, (1, "ada"), "right");
    assert_eq!(run(passwords, Time::ZERO + GUESS_INTERVAL).1, [1]);
    assert_eq!(run(passwords, Time::ZERO + GUESS_INTERVAL.times(2)).1, [2000, 2]);
}

#[test]
fn a_verified_password_waits_only_after_a_guess_for_its_user() {
    // `others` is the number of other users with a queued guess. With 1000 of them the queue is full, so the guess for
    // `root` is rejected at once.
    for others in [0, 10, 1000] {
        let passwords = &mut Passwords::default();
        submit(passwords, 0, 1, "right");
        run(passwords, Time::ZERO);
        (0..others).for_each(|id| submit_as(passwords, id, (1, &id.to_string()), "wrong"));
        for (id, password) in (2000..).zip(["right", "wrong", "right", "right"]) {
            submit(passwords, id, 1, password);
            passwords.advance(Time::ZERO);
        }
        let accepted = passwords.done.iter().filter(|(_, result)| matches!(result, Ok(Some(_))));
        assert_eq!(accepted.map(|(request, _)| request.0).collect::<Vec<_>>(), [2000], "{others}");
    }
}

#[test]
fn a_repeated_wrong_password_is_hashed_once_for_each_address_and_stored_hash() {
    let passwords = &mut Passwords::default();
    (0..40).for_each(|id| submit(passwords, id, 1, "old"));
    let (jobs, rejected) = run(passwords, Time::ZERO);
    assert_eq!((jobs, rejected.len()), (1, 40));
    (40..).zip(["right", "old"]).for_each(|(id, password)| submit(passwords, id, 1, password));
    assert_eq!(run(passwords, Time::ZERO), (0, vec![41]));
    submit(passwords, 42, 2, "old");
    let job = PasswordJob::Verify { password: "old".into(), hash: Some("another hash".into()) };
    passwords.submit(Time::ZERO, RequestId(43), (Some([10, 0, 0, 1].into()), Tenant::of_user("root")), job);
    assert_eq!(run(passwords, Time::ZERO + GUESS_INTERVAL), (3, vec![42, 40, 43]));
}

#[test]
fn the_cache_of_wrong_passwords_is_bounded() {
    let passwords = &mut Passwords::default();
    (0..2 * WRONG_PASSWORDS_MAX + 9)
        .for_each(|guess| passwords.remember_wrong(None, Sha256::digest((guess / 2).to_le_bytes()).into()));
    assert_eq!([passwords.wrong_passwords.len(), passwords.wrong_order.len()], [WRONG_PASSWORDS_MAX; 2]);
}

#[test]
fn the_number_of_queues_is_bounded() {
    let passwords = &mut Passwords::default();
    for host in 0..QUEUES_MAX as u32 + 9 {
        let job = PasswordJob::Verify { password: "wrong".into(), hash: None };
        passwords.submit(Time::ZERO, RequestId(host.into()), (Some(host.to_be_bytes().into()), Tenant(1)), job);
    }
    assert_eq!(passwords.queues.len(), QUEUES_MAX + 1);
}

#[test]
fn a_flood_of_guesses_delays_only_its_own_address() {
    let passwords = &mut Passwords::default();
    submit(passwords, 0, 1, "wrong");
    submit(passwords, 1, 1, "right");
    (2..10_000).for_each(|id| submit(passwords, id, 1, &id.to_string()));
    assert_eq!(passwords.done.drain(..).count(), 10_000 - 1 - WAITING_PER_ADDRESS_MAX);
    (20_000..20_003).for_each(|id| submit(passwords, id, 2, "right"));
    assert_eq!(run(passwords, Time::ZERO), (2, vec![0, 20_000, 20_001, 20_002]));
    assert_eq!(passwords.deadline, Some(Time::ZERO + GUESS_INTERVAL));
    assert_eq!(run(passwords, Time::ZERO + GUESS_INTERVAL), (1, vec![1, 2]));
    let (jobs, ended) = run(passwords, Time::ZERO + WAIT_TIMEOUT);
    assert_eq!((jobs, ended.len(), passwords.deadline), (0, WAITING_PER_ADDRESS_MAX - 2, None));
}

#[test]
fn when_the_queues_are_full_each_address_may_still_add_one_job() {
    let passwords = &mut Passwords::default();
    (0..=WAITING_JOBS_MAX as u64).for_each(|id| submit(passwords, id, (id % 16) as u8, &id.to_string()));
    assert!(passwords.done.is_empty(), "two jobs run, and the others wait");
    (5000..5002).for_each(|id| submit(passwords, id, 99, &id.to_string()));
    assert!(passwords.done.iter().map(|(request, _)| request.0).eq([5001]));
}

#[test]
fn the_cache_of_verified_passwords_is_bounded() {
    let passwords = &mut Passwords::default();
    for id in 0..=VERIFIED_PASSWORDS_MAX {
        submit_as(passwords, 0, (1, &id.to_string()), "right");
        run(passwords, Time::ZERO);
        assert_eq!(passwords.verified_passwords.len(), VERIFIED_PASSWORDS_MAX.min(id + 1));
    }
}
