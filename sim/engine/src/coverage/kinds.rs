//! The variants of messages, requests, replies and options. Each variant is a coverage goal: it must occur in some run
//! of a campaign (the combined runs of a sweep).
//!
//! The macro writes an exhaustive match for every enum below, so a new variant does not compile until it is listed. The
//! variants in a `never` list are not coverage goals: they may occur, but need not.

use super::store::StoreOption;
use crate::scenario::LockRequestKind;
use iosdb_checker::history::{CommandReply, StoreCommand};
use iosdb_core::{
    Delegate, Fault, Ignored, Learned, Participant, QuorumSpec, Seal, StepDown,
    client::ClientInput,
    message::{
        Admin, AlarmKind, Body, ClientResponse, ForwardOutcome, LinkRejection, PeerMessage, Quarantine, ReadMode,
        Rejection,
    },
    permissions::Denial,
};
use iosdb_store::{
    ExecutionError, Keys, Measure, Operation, OperationReply, Part, PutLease, Relation, SortBy, Target,
    archive::BackupRequest,
    auth::AuthRequest,
    recipes::{RecipeInput, Report},
};

/// An enum whose variants are coverage goals of a campaign.
pub trait Kind {
    /// The position of this variant in the list of all variants that must occur; `None` if it is not a coverage goal.
    fn number(&self) -> Option<usize>;
}

macro_rules! kinds {
    ($($name:ident $(<$lifetime:lifetime>)? { $($variant:ident)* } $(never { $($other:ident)* })?;)*) => {
        /// Each enum with the names of its variants.
        const TABLE: &[(&str, &[&str])] = &[$((stringify!($name), &[$(stringify!($variant),)*]),)*];

        /// The row of each enum in the table.
        enum Position { $($name,)* }

        $(impl Kind for $name $(<$lifetime>)? {
            fn number(&self) -> Option<usize> {
                enum Variant { $($variant,)* }
                const FIRST: usize = variant_count(Position::$name as usize);
                let variant = match self {
                    $(Self::$variant { .. } => Variant::$variant,)*
                    $($(Self::$other { .. } => return None,)*)?
                };
                Some(FIRST + variant as usize)
            }
        })*
    };
}

kinds! {
    // `ClusterQuery` is not a goal: only the real runtime sends it, and the simulator does not run that code. The store
    // has no digests.
    PeerMessage {
        Hello Refused PreVote PreVoteReply Prepare Promise Reject Accept Accepted Chosen Heartbeat HeartbeatAck Fetch
        Entries Delegate Forward Forwarded HighWaterAsk HighWater Transfer SnapshotAsk SnapshotOffer SnapshotAck
        SnapshotChunk Diverged Released ReadIndexAsk ReadIndex Launched Standing AcceptDigest Missing BatchesAsk Batches
        Probe ProbeAck ForwardChange ChangeReply Progress Clock Ping Pong Challenge ChallengeAck Forked
        CopyQuery CopyReply Outline
    } never { ClusterQuery StateDigest DigestDiffers };
    ForwardOutcome { Proposed Rejected Overloaded Received } never { Invalid };
    // The lifecycle's `Gate` closes a connection to another cluster before any `Hello` is sent. The other `never`
    // variants are rare.
    LinkRejection { Incarnation Disk OldCopy } never { Version Genesis Cluster NotAMember Taken Clone Outdated };
    Quarantine { OldCopy Forked ClusterConflict TakenOver };
    // `Login` and `Relay` are not goals: they are for the real driver.
    Body {
        Hello Members Register RequestOffer KeepAlive Close Write Read Inquire Watch WatchCredit Unwatch Admin
    } never { Login Relay };
    Admin { Status Report Membership Transfer ChangeMembers Snapshot SnapshotBlock ClusterQuery };
    ClientResponse {
        Welcome Registered Written Done Read Rejected Status Members Report Events Snapshot SnapshotBlock Membership
        Progress ClusterQuery
    };
    Rejection {
        NotLeader NotReady Overloaded Invalid TooLarge Deposed Expired Stale NotServed NoTransfer NoStorage Compacted
        NoChange Full Alarm Denied RateLimited TooManyWatches
    } never { NoData };
    Denial { NoUser Credentials Forbidden } never { ForbiddenBecause };
    ReadMode { Leader Participant Stale };
    StoreCommand { Get Exists Count List Put Delete Cas } never { Append };
    // The replies in the `never` list do not occur as long as replies stay below their size limit.
    CommandReply {
        Value Missing Exists Count List Written Deleted Swapped NotSwapped
    } never { Omitted Error Unrecorded };
    Operation<'_> {
        Range Put Delete Increment PutSequential If Grant Refresh Revoke ShowLease Leases Sizes Compact RaiseRevision
        DescribeLeases PlanUndo AllowRewrites AllowLarge Alarm Backup Auth Changes RevisionAt
    };
    AuthRequest<'_> {
        Enable Disable Status AddUser DeleteUser SetPassword GrantRole RevokeRole ShowUser Users AddRole DeleteRole
        GrantPermission RevokePermission ShowRole Roles Check PasswordOf IssueToken ShowToken
        RenewToken SetLimits ShowLimits SetQuota Quotas SetTokenTtl TokenTtl
    };
    // `IsAncestor` is not a goal: only the real driver of an archive writer sends it.
    BackupRequest { Follow Read Report } never { IsAncestor };
    Keys<'_> { One Between From };
    Part { Entries Keys Count };
    SortBy { Key Version Created Modified Value };
    Measure<'_> { Keys History Children Matches };
    PutLease { To Keep };
    Relation { Equal NotEqual Less Greater };
    Target<'_> { Value Version Created Modified Lease Changed };
    AlarmKind { NoSpace Corrupt };
    StoreOption {
        RangeAtRevision RangeAtNegativeRevision RangeLimit RangeDescending RangeModifiedFilter RangeCreatedFilter
        RangeContinuation RangeInsideTransaction
        PutKeepsValue PutWithLease PutPrevious DeleteLimit DeletePrevious SequentialWithLease CompareInterval
        NestedTransaction GrantWithId GrantWithoutId ShowLeaseKeys LeasesFrom AlarmRaised AlarmCleared WatchPrevious
        WatchNoPuts WatchNoDeletes WatchStale ChangesNewestFirst ChangesCursor
    };
    OperationReply<'_> {
        Found Written Deleted Number CreatedKey Branch Granted Refreshed Lease Leases Sizes Stream Done Auth Changes
        LeasePage UndoPlan
    };
    // `Malformed` is not a goal: a member rejects a malformed request before proposing it, so the store never executes
    // one. `Full` occurs only when the store is megabytes above its quota.
    ExecutionError {
        DuplicateKey KeyNotFound NotANumber Overflow LeaseNotFound LeaseExists Compacted FutureRevision TooLarge
        TimeTooOld DoubtfulTime OverQuota TooManyLeases
    } never { Malformed Full };
    // A recipe counts as covered once a client has acquired its lock, permit or leadership. The observer recipe
    // acquires nothing, so `Report::Leader` covers it instead.
    LockRequestKind { Lock Election Semaphore Lease Contender };
    RecipeInput { Outcome Events WatchEnded Wake Proclaim Release };
    Report { Waiting Held Unconfirmed Retrying Proclaimed NotProclaimed Leader Ended };
    ClientInput { Submit Connected Disconnected Received Receiving Watch Consumed Unwatch Wake Close };
    StepDown {
        HigherView NoQuorum DiskStalled HigherPromise Renewed TimedOut Overtaken Stopping Transferred
    };
    // `Journal` means that a member learns of a commit from its own journal. That case is too rare to require.
    Learned { Counted Chosen CommitIndex Fetched Recovered } never { Journal };
    // The variants after `never` need a malicious member or a broken disk, which are not simulated.
    Ignored {
        NotRunning Unverified Unsolicited OldView NotProposed Duplicate OtherIncarnation Incomplete Leased OutOfRange
    } never { NotAMember Impostor UnknownOp };
    // `State` is not a goal: a leader whose state has diverged stops only if so many members differ from it that no
    // majority can agree with it. A simulated learner is never `TooSmall`. A member that starts from an old copy of its
    // data directory is usually quarantined before it can be `Superseded`.
    Fault { Disk Memory Removed } never { Superseded State TooSmall Outdated };
    QuorumSpec { Majority NonStrictMajority AllIn OneIn Fixed Weighted Grid Explicit };
    Delegate { None Rotate Forwarder };
    Participant { Redirect Forward Refer };
    Seal { Lazy Eager };
}

/// Number of variants in the first `row_count` rows of the table.
const fn variant_count(row_count: usize) -> usize {
    let mut sum = 0;
    let mut row = 0;
    while row < row_count {
        sum += TABLE[row].1.len();
        row += 1;
    }
    sum
}

/// Number of variants that must occur.
pub const COUNT: usize = variant_count(TABLE.len());

/// The names of the variants that must occur, in the order of [`Kind::number`].
pub fn names() -> impl Iterator<Item = String> {
    TABLE.iter().flat_map(|(name, variants)| variants.iter().map(move |variant| format!("{name}::{variant}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variant_names_and_numbers_are_unique() {
        let names: Vec<String> = names().collect();
        let name = |kind: &dyn Kind| names[kind.number().expect("the variant is a coverage goal")].as_str();
        assert_eq!(names.len(), COUNT);
        assert_eq!(name(&ReadMode::Leader), "ReadMode::Leader");
        assert_eq!(name(&Delegate::Rotate(3)), "Delegate::Rotate");
        assert_eq!(name(&Seal::Eager), "Seal::Eager");
        assert_eq!(LinkRejection::Genesis.number(), None);
    }
}
