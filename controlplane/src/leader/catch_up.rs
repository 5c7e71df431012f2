//! Fetches from other members the events and the usage that this one has missed, because it was away or is new.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Revision, State};
use proto::v1;
use proto::v1::dashboard_service_client::DashboardServiceClient;
use proto::v1::event_service_client::EventServiceClient;
use tonic::Request;
use tonic::transport::Channel;

use crate::member::ActiveMember;
use crate::rpc::auth::OnBehalf;
use crate::rpc::gateway::{ANSWER_BYTES, Gateway};
use crate::usage_history::LONG_SPANS_MS;

const EVERY: Duration = Duration::from_secs(5);
const CALL_WITHIN: Duration = Duration::from_secs(10);
/// Pause between two containers, so that nobody notices the load.
const PAUSE: Duration = Duration::from_millis(20);

pub async fn run(gateway: Gateway) {
    let mut settled = Revision(0);
    loop {
        tokio::time::sleep(EVERY).await;
        let Ok(active) = gateway.active() else { continue };
        let (view, events) = (active.handle.view(), &active.handle.events);
        // Older members ignore the span of a history, and would answer with the last hour.
        let Some(state) =
            view.state.as_ref().filter(|it| view.leader.is_some() && it.has_level(cluster::level::REPAIRS))
        else {
            continue;
        };
        let others = || {
            let others = state.members().filter(|it| it.id != active.handle.id && active.handle.reaches(it.id));
            others.filter_map(|it| gateway.channel(&it.api_address).ok()).collect::<Vec<_>>()
        };
        if events.oldest() != settled && events.may_lack_events() {
            let mut answers = Vec::new();
            for channel in others() {
                answers.push(fetch_events(&active, channel).await);
            }
            if !answers.is_empty() && !answers.contains(&None) {
                settled = events.oldest();
            }
        }
        if active.usage.has_gap() {
            for channel in others() {
                if fetch_usage(&active, state, channel).await.is_some() {
                    active.usage.note_caught_up();
                }
            }
        }
    }
}

/// Returns a call of this member to the API of another.
pub(super) fn own_call<Q>(active: &ActiveMember, request: Q) -> Request<Q> {
    let mut call = Request::new(request);
    call.set_timeout(CALL_WITHIN);
    if active.credentials.encryption.is_on() {
        let actor = format!("root@{}", active.admission.name);
        OnBehalf::member(active.handle.id, &active.credentials.secret, Some(&actor)).mark(&mut call);
    }
    call
}

/// Returns `None` if the other member does not answer, or is behind.
async fn fetch_events(active: &Arc<ActiveMember>, channel: Channel) -> Option<()> {
    let mut client = EventServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES);
    let (own, mut events, mut token, mut theirs) = (active.handle.events.oldest().0, Vec::new(), String::new(), 0);
    loop {
        let request = v1::ListEventsRequest {
            page: Some(v1::PageRequest { size: 1_000, token }),
            stale: true,
            ..Default::default()
        };
        let reply = client.list(own_call(active, request)).await.ok()?.into_inner();
        (theirs, token) = (reply.oldest_revision.max(theirs), reply.page.unwrap_or_default().next_token);
        if theirs >= own || reply.revision + 1 < own {
            return (theirs >= own).then_some(());
        }
        events.extend(reply.events);
        if token.is_empty() || events.last().is_some_and(|last| last.revision >= own) {
            break;
        }
    }
    events.retain(|event| event.revision < own);
    let active = Arc::clone(active);
    tokio::task::spawn_blocking(move || active.handle.events.fill_gap(events, theirs..=own - 1)).await.ok()
}

async fn fetch_usage(active: &ActiveMember, state: &State, channel: Channel) -> Option<()> {
    let mut client = DashboardServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES);
    let all = v1::HistoryRequest { since_ms: LONG_SPANS_MS[1] as u64, ..Default::default() };
    for v1::UsageSeries { id, .. } in client.history(own_call(active, all)).await.ok()?.into_inner().series {
        let is_node = state.nodes().any(|node| node.id.to_string() == id);
        let (node, container) =
            if is_node { (format!("@{id}"), String::new()) } else { (String::new(), format!("@{id}")) };
        for span_ms in LONG_SPANS_MS.into_iter().chain([0]) {
            let request =
                v1::HistoryRequest { container: container.clone(), node: node.clone(), since_ms: span_ms as u64 };
            match client.history(own_call(active, request)).await {
                Err(status) if &*proto::Problem::from(&status).reason == "not-found" => {}
                reply => active.usage.fill_gaps(span_ms, reply.ok()?.into_inner().series),
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    Some(())
}
