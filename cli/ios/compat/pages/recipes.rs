//! Runs the commands in `docs/start/ten-minutes.md` and in the documented recipes, each page on a cluster from `ios
//! dev`.
//!
//! [`marked_blocks`] returns the code blocks that a page marks with the name of the running test.

use super::terminal::Terminal;
use crate::{
    fixture::pages::{marked_blocks, read_repository_file},
    network::Network,
    tools::tool,
};

fn terminal_with_cluster() -> Terminal {
    let mut terminal = Terminal::open(&Network::enter());
    terminal.start_cluster();
    terminal
}

#[test]
fn ten_minutes_page_works() {
    let [start, tour @ .., kill] = marked_blocks::<8>("docs/start/ten-minutes.md");
    let mut terminal = Terminal::open(&Network::enter());
    terminal.type_block(&start);
    tour.iter().for_each(|block| terminal.type_block(block));
    terminal.type_block(&kill);
    terminal.run("ios dev fault restart n2");
    terminal.run("ios health --wait");
}

#[test]
fn locks_page_runs_a_command() {
    let [lock, fenced] = marked_blocks("docs/recipes/locks.md");
    let mut terminal = terminal_with_cluster();
    terminal.write("backup.sh", "#!/bin/sh\nios count backup/ > holders\n");
    terminal.type_block(&lock);
    assert_eq!(terminal.run("cat holders; ios count backup/"), "1\n0\n");
    terminal.type_block(&fenced);
    let late = fenced.split('\'').nth(1).unwrap().replace("today", "late");
    terminal.run(&format!("export $(ios lock backup -- env | grep ^IOS_LOCK_); {late}; [ $? = 3 ]"));
    assert_eq!(terminal.run("ios get last-backup"), "today\n");
}

#[test]
fn cron_recipe_runs_the_job_once() {
    let [crontab, demonstration] = marked_blocks("docs/recipes/jobs.md");
    let mut terminal = terminal_with_cluster();
    terminal.type_block(&demonstration);
    terminal.write("/usr/local/bin/backup", "#!/bin/sh\necho run >> runs\n");
    let job = crontab.trim().strip_prefix("0 3 * * *").unwrap();
    // The user `cron` gets only the permissions that the page lists.
    terminal.run("echo secret | ios user add root && echo secret | ios user add cron --prefix backup/");
    terminal.run("ios role grant cron readwrite .ios/once-per/backup && ios auth enable");
    terminal.run(&format!("export IOS_USER=cron IOS_PASSWORD=secret; {job} & {job} && wait $! && {job}"));
    assert_eq!(terminal.run("cat runs"), "run\n");
}

#[test]
fn discovery_recipe_lists_the_live_servers() {
    let blocks: [_; 3] = marked_blocks("docs/recipes/watching.md");
    let mut terminal = terminal_with_cluster();
    terminal.write("web-server", "#!/bin/sh\nexec sleep 600\n");
    blocks.iter().for_each(|block| terminal.type_block(block));
    terminal.run("ios register services/web/c 10.0.0.3:8000 -- ./web-server &");
    terminal.retry_until_success("grep 10.0.0.3:8000 servers");
}

#[test]
fn configuration_recipe_reloads_after_each_change() {
    let [watch] = marked_blocks("docs/recipes/watching.md");
    let mut terminal = terminal_with_cluster();
    terminal.write("/usr/local/bin/systemctl", "#!/bin/sh\necho \"$* with $(cat app.conf)\" >> reloads\n");
    terminal.type_block(&watch);
    for limit in [10, 20] {
        terminal.run(&format!("ios put conf/limit {limit}"));
        terminal.retry_until_success(&format!("grep -x 'reload app with conf/limit, {limit}' reloads"));
    }
    let reload = watch.split('\'').nth(1).unwrap();
    terminal.run(&format!("IOS_ENDPOINTS=127.0.0.1:1 IOS_TIMEOUT=100ms {reload}; grep 20 app.conf"));
}

#[test]
fn queue_recipe_runs_each_job_and_repeats_a_failed_one() {
    let [add, worker, work] = marked_blocks("docs/recipes/jobs.md");
    let mut terminal = terminal_with_cluster();
    terminal.write("worker", &worker);
    terminal.type_block(&add);
    terminal.type_block(&work);

    terminal.run("for job in 1 2 3; do ios put jobs/ $job --sequential; done");
    assert_eq!(terminal.run("./worker > /dev/full 2>&1 || ios count jobs/"), "3\n", "failed jobs stay");
    terminal.run("! IOS_ENDPOINTS=127.0.0.1:1 IOS_TIMEOUT=100ms ./worker");
    let done = terminal.run("{ ./worker & ./worker; wait; } | sort");
    assert_eq!(done, (1..=3).map(|job| format!("working on: {job}\n")).collect::<String>());
    terminal.start_server("ios watch jobs/ --exec ./worker");
    terminal.type_block("$ ios put jobs/ 4 --sequential > /dev/null\n$ ios count jobs/\n0");
}

/// Takes most of a minute, because Patroni's shortest possible lease lasts 20 seconds. The prefix `release_` keeps this
/// test out of the ordinary CI run.
#[test]
fn release_patroni_fails_over() {
    tool("patroni");
    let [first, second, failover] = marked_blocks("docs/recipes/kubernetes.md");
    let network = Network::enter();
    let mut cluster = Terminal::open(&network);
    let mut terminal = Terminal::open_as_nobody(&network);
    cluster.start_cluster();
    cluster.elect_n0();
    let page = read_repository_file("docs/recipes/kubernetes.md");
    terminal.write("db1.yml", page.rsplit("```yaml\n").next().unwrap().split("```").next().unwrap());
    terminal.type_block(&first);
    terminal.type_block(&second);
    let sql = |port, query| format!("psql -h 127.0.0.1 -p {port} -U postgres -Atc '{query}'");

    let election = "ios get /service/shop/leader -o json | grep -o '\"created\":[0-9]*'";
    let before = cluster.run(election);
    cluster.run("ios dev fault crash n0 && sleep 25");
    assert_eq!(cluster.run(election), before, "Patroni keeps its lock although the leader of Ios was killed");
    terminal.run(&sql(5441, "create table orders as select 42 as id"));
    terminal.type_block(&format!("$ {}\n42", sql(5442, "select id from orders")));

    terminal.type_block(&failover);
    terminal.retry_until_success(&sql(5442, "insert into orders values (43)"));
    terminal.type_block(&format!("$ {}\n85", sql(5442, "select sum(id) from orders")));
    assert!(terminal.run("patronictl -c db2.yml list").contains("Leader"));
}
