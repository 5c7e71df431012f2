//! Alarms and notification targets, and the metric of the alarms.

use std::sync::Arc;

use cluster::{AlarmKind, Names as _, State};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use proto::convert::notification;
use proto::v1::notification_service_server::NotificationService;
use proto::{Problem, methods, v1};
use tonic::{Code, Request, Response, Status};

use super::change;
use crate::member::ActiveMember;
use crate::rpc::error::{no_state, status};
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Gateway, Repeat};
use crate::{alarms, clock, notify};

type Answer<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub struct Notifications(pub Gateway);

#[tonic::async_trait]
impl NotificationService for Notifications {
    async fn list_alarms(&self, call: Request<v1::ListAlarmsRequest>) -> Answer<v1::ListAlarmsReply> {
        let list = async |active: Arc<ActiveMember>, _| {
            let state = active.handle.read().await?;
            Ok(v1::ListAlarmsReply {
                alarms: alarms::all(&active, &state).into_iter().map(notification::alarm).collect(),
            })
        };
        let path = methods::notification::LIST_ALARMS;
        self.0.on_leader(CallContext::of(&call), path, Repeat::Reads, call.into_inner(), list).await
    }

    async fn apply(&self, call: Request<v1::ApplyNotificationTargetRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::notification::APPLY, change).await
    }

    async fn remove(&self, call: Request<v1::RemoveNotificationTargetRequest>) -> Answer<v1::Change> {
        self.0.mutate(call, methods::notification::REMOVE, change).await
    }

    async fn list(&self, call: Request<v1::ListNotificationsRequest>) -> Answer<v1::ListNotificationsReply> {
        self.0
            .look(call, methods::notification::LIST, |_, state, _| {
                Ok(notification::list(state, clock::cluster_time(state)))
            })
            .await
    }

    async fn test(&self, call: Request<v1::TestNotificationRequest>) -> Answer<v1::TestNotificationReply> {
        let active = self.0.active().map_err(status)?;
        // The member that is asked sends the message, also without a majority. The leader only records that.
        let context = CallContext::of(&call);
        if crate::rpc::audit::is_on(&active) {
            let record = async |active: Arc<ActiveMember>, asked: v1::TestNotificationRequest| {
                crate::rpc::audit::record(&active, None, &format!("test of notification target {}", asked.target))
                    .await?;
                Ok(v1::TestNotificationReply::default())
            };
            let recorded = self
                .0
                .on_leader(context.clone(), methods::notification::TEST, Repeat::Reads, call.get_ref().clone(), record)
                .await;
            if context.passed_on {
                return recorded;
            }
        }
        test(&active, &call.get_ref().target).await.map(Response::new).map_err(status)
    }
}

async fn test(active: &ActiveMember, name: &str) -> Result<v1::TestNotificationReply, Problem> {
    let view = active.handle.view();
    let state = view.state.as_ref().ok_or_else(no_state)?;
    let target = state.notifications().targets.values().find(|target| target.name.as_str() == name);
    let missing = || Problem::new(Code::NotFound, "not-found", format!("there is no notification target {name:?}"));
    let target = target.ok_or_else(|| missing().at("target").hint("`quoratectl notify list` shows the targets"))?;
    let member = state.member_name(active.handle.id);
    let fault = notify::test(active, &target.channel, &member).await.err().unwrap_or_default();
    Ok(v1::TestNotificationReply { member, fault })
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfKind {
    kind: &'static str,
    severity: &'static str,
}

pub(crate) fn register(registry: &mut Registry, active: &ActiveMember, state: &State) {
    let (alarms, counts) = (alarms::all(active, state), Family::<OfKind, Gauge>::default());
    for kind in AlarmKind::ALL {
        let count = alarms.iter().filter(|alarm| alarm.kind == *kind).count();
        counts.get_or_create(&OfKind { kind: kind.name, severity: kind.severity.name() }).set(count as i64);
    }
    registry.register("alarms", "leader only: active alarms, as `quoratectl alarms` lists them", counts);
}
