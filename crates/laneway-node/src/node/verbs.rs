//! The calls between nodes: each verb's number, feature level, request type and host, in one table.

#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_raft::{FeatureLevel, PeerService};
use laneway_replica::partition::PushAsk;

use super::Inner;
use crate::routing::call::{Handler, PeerCall, serve};
use crate::routing::wire::WireError;
use crate::routing::{GroupVerb, Verb, at_node, fanout};
use crate::{
    access, backup, cluster, dead_letters, encryption, growth, lanes, messages, registry, relay, routing,
    state, transactions, waiting,
};

type Response<'a> = BoxFuture<'a, Result<Vec<Bytes>, String>>;

/// Reserved as the prefix of longer verb numbers, for when one byte runs out. Every release so far refuses it
/// as an unknown verb, and a row that takes it does not compile.
const ESCAPE: u8 = 255;

/// The level of a verb that an older peer may refuse, because its caller can do without the response.
const ANY: u16 = FeatureLevel::BASE.0;

fn refuse(error: WireError) -> Response<'static> {
    Box::pin(std::future::ready(Err(error.to_string())))
}

fn debug_assert_level(node: &Inner, request: &[u8]) {
    if let Some(&verb) = request.first()
        && let Some(level) = level_of(verb)
    {
        node.router.debug_assert_level(verb, level);
    }
}

fn serve_envelope(node: &Inner, envelope: Bytes) -> Response<'_> {
    Box::pin(fanout::serve(envelope, move |request| {
        debug_assert_level(node, &request);
        let call = handler(node, *request.first()?).filter(|call| !call.writes())?;
        Some(serve(&node.replicas, call, request))
    }))
}

macro_rules! verbs {
    (
        at_leader { $($number:literal, level $level:tt: $request:ty => $host:ident,)* }
        at_node { $($node_number:literal, level $node_level:tt: $node_request:ty => $owner:ident,)* }
    ) => {
        $(impl Verb for $request {
            const NUMBER: u8 = $number;
            const LEVEL: FeatureLevel = FeatureLevel($level);
        })*
        $(impl Verb for $node_request {
            const NUMBER: u8 = $node_number;
            const LEVEL: FeatureLevel = FeatureLevel($node_level);
        })*

        fn level_of(verb: u8) -> Option<FeatureLevel> {
            match verb {
                $($number => Some(<$request as Verb>::LEVEL),)*
                $($node_number => Some(<$node_request as Verb>::LEVEL),)*
                fanout::VERB => Some(fanout::LEVEL),
                _ => None,
            }
        }

        fn handler(node: &Inner, verb: u8) -> Option<Box<dyn PeerCall + '_>> {
            match verb {
                $($number => Some(Box::new(Handler::<_, $request>::new(&*node.$host))),)*
                _ => None,
            }
        }

        /// Each verb for a node, with a function that decodes and encodes its request and its response.
        #[cfg(test)]
        const AT_NODE: &[(u8, tests::Recode)] = &[$(($node_number, tests::recode::<$node_request>),)*];

        #[deny(unreachable_patterns, reason = "two verbs must not share a number")]
        fn dispatch(node: &Inner, from: u16, body: Bytes) -> Response<'_> {
            debug_assert_level(node, &body);
            let call = match body.first().copied() {
                Some(verb @ ($($number)|*)) => handler(node, verb).expect("both come from one table"),
                Some(fanout::VERB) => return serve_envelope(node, body.slice(1..)),
                $(Some($node_number) => return at_node::serve::<$node_request>(&node.$owner, from, body.slice(1..)),)*
                Some(ESCAPE) => return refuse(WireError::Verb(ESCAPE)),
                other => return refuse(other.map_or(WireError::Short, WireError::Verb)),
            };
            Box::pin(serve(&node.replicas, call, body))
        }
    };
}

// Numbers are never reused. 92 is the envelope that carries many reads.
//
// A verb's level is that of the release that added it. The caller of a leader must check that the cluster has
// reached it, and `ask_node` does so itself. The verbs of 0.2 have level 1, because no older release can
// connect.
verbs! {
    at_leader {
        1, level 1: PushAsk => replicas,
        2, level 1: lanes::pop::Claim => lanes,
        3, level 1: lanes::ack::AckTarget => replicas,
        4, level 1: lanes::plain::PlainCommand => replicas,
        5, level 1: lanes::dead_letters::Replay => lanes,
        6, level 1: lanes::dead_letters::DeleteDeadLetters => replicas,
        7, level 1: dead_letters::listing::Newest => replicas,
        8, level 1: dead_letters::lanes::ReadDeadLetter => replicas,
        9, level 1: lanes::reports::queues::Sums => replicas,
        10, level 1: lanes::reports::queues::DescribeQueue => replicas,
        11, level 1: lanes::reports::read::FindMessage => replicas,
        12, level 1: routing::Confirm => replicas,
        13, level 1: routing::catalog::Catalog => replicas,
        14, level 1: routing::catalog::CatalogVersion => replicas,
        16, level 1: cluster::DescribeGroup => cluster,
        17, level 1: cluster::ChangeMember => cluster,
        23, level 1: lanes::seek::SeekLanes => replicas,
        24, level 1: lanes::reports::lag::DescribeGroups => replicas,
        25, level 1: lanes::reports::busy::BusiestLanes => replicas,
        26, level 1: lanes::dead_letters::purge::Purge => replicas,
        27, level 1: lanes::reports::browse::Browse => replicas,
        28, level 1: lanes::reports::browse::DescribeMessages => replicas,
        29, level 1: transactions::lane_part::TransactPart => replicas,
        30, level 1: lanes::fetch::Fetch => replicas,
        31, level 1: lanes::reports::written::ListLanes => replicas,
        32, level 1: state::traces::HasLane => replicas,
        33, level 1: state::traces::FindTraces => replicas,
        34, level 1: state::traces::ListTraceNames => replicas,
        35, level 1: waiting::Probe => replicas,
        36, level 4: routing::memory::ReplicaFull => replicas,
        37, level 4: transactions::state_part::MessageTransact => transactions,
        38, level 5: routing::memory::ReplicaOverfull => replicas,
        39, level 5: messages::jobs::records::ReadFullJob => replicas,
        40, level 5: messages::workflows::read::ReadFullStep => replicas,
        41, level 5: messages::jobs::list::ListJobs => replicas,
        42, level 4: messages::lookup::LookUp => replicas,
        43, level 4: crate::inspect::lookup::lanes::LookUp => replicas,
        44, level 5: messages::jobs::find::FindChosen => replicas,
        45, level 5: messages::jobs::find::ReadLabel => replicas,
        46, level 5: messages::lease::LeaseBy => replicas,
        47, level 1: access::keys::ListKeys => replicas,
        48, level 1: access::audit::ListEvents => replicas,
        49, level 1: access::owner::FindOwners => replicas,
        53, level 5: messages::controls::dispatch::DispatchBy => messages,
        55, level 6: messages::lease::LeaseFor => replicas,
        56, level 6: messages::controls::dispatch::DispatchFor => messages,
        60, level 1: messages::leader::Apply => replicas,
        61, level 1: messages::lease::Lease => replicas,
        62, level 1: messages::lease::Probe => replicas,
        63, level 1: messages::counts::Count => replicas,
        64, level 1: messages::peek::AdmitPeek => messages,
        65, level 1: messages::peek_scan::Scan => replicas,
        66, level 1: messages::redrive::Estimate => replicas,
        67, level 1: messages::redrive::Progress => replicas,
        68, level 1: messages::redrive::step::Step => messages,
        69, level 3: messages::controls::dispatch::Dispatch => messages,
        70, level 3: messages::controls::dispatch::Survey => replicas,
        71, level 3: messages::lease::GrantedLease => replicas,
        72, level 3: messages::find::FindTag => replicas,
        73, level 3: messages::controls::scheduled::ChangeMessage => replicas,
        74, level 3: messages::controls::status::CountControls => replicas,
        75, level 3: messages::controls::status::ExplainControls => replicas,
        76, level 8: messages::controls::groups::RankGroups => replicas,
        77, level 8: messages::controls::groups::CountGroups => replicas,
        80, level 1: registry::Revision => replicas,
        82, level 4: dead_letters::failures::DescribeFailure => dead_letters,
        83, level 4: dead_letters::failures::Subject => dead_letters,
        89, level 4: lanes::rates::leader::UseBurstTokens => lanes,
        93, level 6: lanes::reports::queues::UnconfirmedSums => replicas,
        100, level 1: lanes::reports::backlog::MeasureBacklog => replicas,
        101, level 1: dead_letters::search::SearchLetters<laneway_core::ids::QueueId> => dead_letters,
        102, level 1: dead_letters::lanes::ReadLetter => dead_letters,
        103, level 1: dead_letters::search::SearchLetters<dead_letters::messages::MessageHolder> => dead_letters,
        104, level 1: dead_letters::messages::ReadLetter => dead_letters,
        105, level 1: dead_letters::messages::ResolveLetters => dead_letters,
        107, level 6: lanes::reports::queues::DescribePage => replicas,
        110, level 1: lanes::controls::diagnose::Diagnose => replicas,
        111, level 1: lanes::controls::diagnose::ReadHeader => replicas,
        112, level 1: lanes::controls::purge::PurgeLanes => replicas,
        113, level 1: dead_letters::step::CountV1 => dead_letters,
        114, level 1: dead_letters::step::StepV1 => dead_letters,
        120, level 4: messages::jobs::records::ReadJob => replicas,
        121, level 4: messages::jobs::records::HasJob => replicas,
        122, level 4: messages::workflows::change::ChangeWorkflow => replicas,
        123, level 4: messages::workflows::read::ReadWorkflow => replicas,
        124, level 4: messages::workflows::read::ReadStep => replicas,
        125, level 4: messages::workflows::list::ListWorkflows => replicas,
        126, level 5: messages::jobs::delete::FindFinished => replicas,
        127, level 5: messages::jobs::delete::DeleteFinished => replicas,
        128, level 9: messages::jobs::packs::delete::PackedSlots => replicas,
        129, level 9: messages::jobs::packs::delete::DeleteInPacks => replicas,
        119, level 9: messages::jobs::list::ListTenantJobs => replicas,
        130, level 1: routing::catalog::AwaitCatalog => replicas,
        131, level 1: waiting::Subscribe => waiters,
        132, level 1: cluster::placement::ChangeLayout => cluster,
        133, level 1: cluster::placement::IsRemoved => replicas,
        134, level 1: cluster::totals::ReadTotals => replicas,
        144, level 6: messages::sticky::room::MeasureRoom => router,
        135, level 6: waiting::Prove => replicas,
        136, level 6: waiting::lost::HoldsLost => replicas,
        137, level 6: waiting::SubscribeEnd => waiters,
        138, level 6: messages::receive::oldest::ReadAges => replicas,
        145, level 9: waiting::ProveWatched => waiters,
        148, level 9: messages::controls::dispatch::DispatchAmong => messages,
        150, level 1: routing::slots::PartitionCount => replicas,
        151, level 1: growth::SplitPartition => replicas,
        152, level 1: growth::Obstacle => growth,
        160, level 1: routing::features::RaiseLevel => router,
        170, level 1: backup::source::Locate => router,
        171, level 1: backup::cut::Cut => replicas,
        173, level 1: backup::create::StableCount => replicas,
        174, level 4: backup::archive::ReadReport => archive,
        180, level 1: lanes::spans::TraceDeadLetters => replicas,
        181, level 8: dead_letters::search::GroupByPattern => dead_letters,
        182, level 8: dead_letters::step::InErrorGroup<dead_letters::step::Count> => dead_letters,
        183, level 8: dead_letters::step::InErrorGroup<dead_letters::step::Step> => dead_letters,
        184, level 8: messages::peek_scan::ScanStuck => replicas,
        190, level ANY: messages::subscriptions::status::ReadStatuses => messages,
        187, level 8: messages::jobs::list::ListOpenJobs => replicas,
        167, level 9: messages::jobs::select::ListWithArguments => replicas,
        168, level 9: messages::jobs::packs::count::CountJobs => replicas,
        177, level 10: messages::jobs::select::bodies::ReadBodies => replicas,
        188, level 8: messages::jobs::store_logs::ReadLog => replicas,
        189, level 9: messages::jobs::running::ReadRunning => replicas,
        116, level 9: messages::jobs::lists::append::AppendEntries => replicas,
        117, level 9: messages::jobs::lists::read::ReadList => replicas,
        197, level 7: messages::jobs::records::ReadLargeJob => replicas,
        198, level 7: messages::jobs::sleep::SleepJobs => replicas,
        199, level 7: messages::jobs::find::FindUnique => replicas,
        178, level 10: messages::jobs::find::FindAllChosen => replicas,
        200, level 3: crate::quotas::measure::Measure => replicas,
        201, level 3: crate::quotas::measure::CountNewLanes => replicas,
        202, level 3: cluster::placement::CancelChange => cluster,
        209, level 7: routing::memory::ReplicaExcess => replicas,
        210, level 3: dead_letters::listing::NewestIn => replicas,
        212, level 3: lanes::reports::lag::DescribeUnsettled => replicas,
        213, level 3: lanes::reports::backlog::MeasureUnsettled => replicas,
        214, level 3: messages::counts::CountUnsettled => replicas,
        215, level 3: crate::quotas::usage::MeasureProjects => replicas,
        218, level 6: state::wait::ReadChanged => state,
        220, level 3: messages::redrive::step::DeadLetterStep => messages,
        221, level 3: messages::redrive::dry_run::DryRun => replicas,
        222, level 3: crate::inspect::stuck::list::ListHeads => replicas,
        223, level 3: crate::inspect::stuck::parked::GroupParked => replicas,
        224, level 3: crate::inspect::stuck::parked::ResumeParked => replicas,
        176, level 9: crate::inspect::stuck::parked::GroupParkedByPattern => replicas,
        225, level 3: lanes::controls::head::FindHead => replicas,
        226, level 3: lanes::controls::head::ReadHead => replicas,
        227, level 3: lanes::controls::head::ActOnHead => replicas,
        228, level 3: lanes::controls::delete::DeleteThrough => replicas,
        229, level 3: messages::head::FindHead => replicas,
        230, level 3: messages::head::ReadHead => replicas,
        231, level 3: messages::head::ActOnHead => replicas,
        232, level 3: messages::subscriptions::retry::EndBackoff => replicas,
        233, level 3: messages::subscriptions::retry::EndPause => messages,
        234, level 6: messages::find_task::FindTask => replicas,
        235, level 3: dead_letters::step::Count => dead_letters,
        236, level 3: dead_letters::step::Step => dead_letters,
        237, level 3: dead_letters::messages::ReplayLetter => dead_letters,
        238, level 3: lanes::dead_letters::ReplayToGroup => lanes,
        239, level 3: messages::redrive::coordinator::WaitingFor => messages,
        240, level 3: transactions::state_part::StateTransact => transactions,
        241, level 3: state::listing::ListRecords => replicas,
        242, level 3: state::listing::ListScopes => replicas,
        243, level 3: state::streams::ClaimIdle => replicas,
        244, level 3: state::streams::DropState => replicas,
        245, level 3: state::listing::CountState => replicas,
        246, level 3: lanes::rates::leader::UseTokens => lanes,
        247, level 3: lanes::rates::leader::ReadThrottling => lanes,
        248, level 6: waiting::lost::ReleaseLost => replicas,
        // Only `laneway dev` sends these, and all its nodes run one binary.
        251, level ANY: messages::dev::ReadId => replicas,
        252, level ANY: messages::dev::EndLease => replicas,
        253, level ANY: messages::dev::PrepareAdvance => replicas,
        254, level ANY: super::dev::advance::HasWorkDue => replicas,
    }
    at_node {
        15, level 1: cluster::Founded => cluster,
        21, level 1: cluster::Ping => cluster,
        22, level 1: cluster::corruption::MarkCorrupt => cluster,
        50, level 1: encryption::KeyIds => keyring,
        51, level ANY: crate::inspect::workers::ListWorkers => inspector,
        52, level 5: crate::inspect::nodes::ReadFullMemory => inspector,
        54, level 5: messages::history::ReadNames => messages,
        57, level ANY: encryption::ListMasterKeys => keyring,
        81, level 1: relay::Relayed => relay,
        94, level 6: messages::controls::dispatch::SurveyNode => messages,
        95, level 6: messages::controls::dispatch::UrgentSent => messages,
        106, level 1: crate::inspect::nodes::ReadUsage => inspector,
        139, level 6: waiting::EndedJobs => waiters,
        140, level 1: waiting::ReadyUpdates => waiters,
        141, level 1: cluster::placement::ReadLayout => cluster,
        142, level 1: cluster::placement::ReadNodeReport => cluster,
        143, level 1: cluster::placement::OpenReplica => cluster,
        146, level 9: waiting::Watch => waiters,
        147, level 9: waiting::Notice => waiters,
        153, level 1: growth::DiskCheck => growth,
        154, level ANY: messages::deferred::ConfirmDeletion => messages,
        161, level 1: routing::features::PinLevel => router,
        162, level 6: messages::controls::held_clock::ReadHeldClock => messages,
        172, level 1: backup::source::FetchFrom => router,
        175, level 4: backup::log::ReadLog => router,
        185, level 8: messages::rollups::exchange::ShareCells => messages,
        186, level 8: messages::rollups::exchange::ReadCells => messages,
        191, level 3: cluster::recovery::Request => cluster,
        192, level 9: messages::jobs::declared::FindDeclared => messages,
        196, level 8: crate::inspect::timeouts::ReadLateWorkflows => inspector,
        203, level 3: cluster::requests::ListBackups => cluster,
        204, level 6: cluster::load::ReadLoad => cluster,
        205, level 6: crate::inspect::warnings::ReadWarnings => inspector,
        206, level ANY: messages::queue_expiry::advance::ListIdleTimes => messages,
        207, level 7: crate::inspect::expiry::ReadRetention => inspector,
        208, level 7: crate::inspect::warnings::ReadFullQueues => inspector,
        211, level 3: cluster::replica_views::ReadReplicaViews => cluster,
        216, level 3: crate::inspect::history::ReadHistory => inspector,
        217, level 5: transactions::running::IsRunning => transactions,
        219, level 5: crate::inspect::throughput::ReadTraffic => inspector,
        249, level 6: waiting::lost::RelayLost => waiters,
        250, level 5: messages::queue_expiry::ListUsedQueues => messages,
    }
}

// Only these requests may be sent to a group without a route. All others are for slots.

// The catalog has no slots.
impl GroupVerb for access::audit::ListEvents {}
impl GroupVerb for access::keys::ListKeys {}
impl GroupVerb for backup::archive::ReadReport {}
impl GroupVerb for backup::create::StableCount {}
impl GroupVerb for cluster::placement::CancelChange {}
impl GroupVerb for cluster::placement::ChangeLayout {}
impl GroupVerb for growth::Obstacle {}
impl GroupVerb for registry::Revision {}
impl GroupVerb for routing::catalog::Catalog {}
impl GroupVerb for routing::catalog::CatalogVersion {}
impl GroupVerb for routing::features::RaiseLevel {}
impl GroupVerb for routing::slots::PartitionCount {}

// These concern the Raft group itself: its members, its log or its counters.
impl GroupVerb for backup::cut::Cut {}
impl GroupVerb for backup::source::Locate {}
impl GroupVerb for cluster::ChangeMember {}
impl GroupVerb for cluster::DescribeGroup {}
impl GroupVerb for cluster::placement::IsRemoved {}
impl GroupVerb for cluster::totals::ReadTotals {}
impl GroupVerb for growth::SplitPartition {}
impl GroupVerb for routing::Confirm {}
impl GroupVerb for routing::catalog::AwaitCatalog {}
impl GroupVerb for routing::memory::ReplicaExcess {}
impl GroupVerb for routing::memory::ReplicaFull {}
impl GroupVerb for routing::memory::ReplicaOverfull {}

// These use only the memory of the leader's node.
impl GroupVerb for messages::controls::dispatch::Dispatch {}
impl GroupVerb for messages::controls::dispatch::DispatchAmong {}
impl GroupVerb for messages::controls::dispatch::DispatchBy {}
impl GroupVerb for messages::controls::dispatch::DispatchFor {}
impl GroupVerb for messages::peek::AdmitPeek {}
impl GroupVerb for messages::redrive::coordinator::WaitingFor {}
impl GroupVerb for messages::subscriptions::retry::EndPause {}
impl GroupVerb for messages::subscriptions::status::ReadStatuses {}

// These act on whichever rows the partition has. A caller that must cover every slot sends them by route.
impl GroupVerb for lanes::plain::PlainCommand {}
impl GroupVerb for lanes::pop::Claim {}
impl GroupVerb for messages::lease::Lease {}
impl GroupVerb for messages::lease::LeaseBy {}
impl GroupVerb for messages::lease::LeaseFor {}
impl GroupVerb for messages::receive::oldest::ReadAges {}
impl GroupVerb for waiting::Subscribe {}

/// Answers peers' calls once there is a node.
#[derive(Debug, Default)]
pub(crate) struct NodeService {
    node: OnceLock<Weak<Inner>>,
    pub(super) is_undecided: AtomicBool,
}

impl NodeService {
    /// From now on calls are carried out.
    pub(crate) fn serve(&self, node: &Arc<Inner>) {
        // A second one would be another node, which cannot have this service.
        let _ = self.node.set(Arc::downgrade(node));
    }
}

impl PeerService for NodeService {
    fn call(&self, from: u16, body: Bytes) -> BoxFuture<'_, Result<Vec<Bytes>, String>> {
        Box::pin(async move {
            let node = self.node.get().and_then(Weak::upgrade);
            let Some(inner) = node else {
                return Err("this node starts or stops".to_owned());
            };
            dispatch(&inner, from, body).await
        })
    }

    fn is_undecided(&self) -> bool {
        self.is_undecided.load(Ordering::SeqCst)
    }

    fn reverted(&self, raft_id: u64, reason: String) {
        if let Some(inner) = self.node.get().and_then(Weak::upgrade) {
            tokio::spawn(Arc::clone(&inner.cluster).report_rollback(raft_id, reason));
        }
    }
}
