//! The calls that a web page needs beyond those of each object. Their answers stay small in a large cluster.

use cluster::query::evidence;
use cluster::{Alarm, Node, State};
use proto::convert::request;
use proto::convert::view::briefs::{Glance, natural, node_brief};
use proto::v1::dashboard_service_server::DashboardService;
use proto::{Problem, methods, v1};
use tonic::{Request, Response, Status};

use super::terminals::Terminals;
use super::verdict::{Evidence, alarmed};
use super::{login, quorum};
use crate::agents::tasks::Replies;
use crate::leader::usage_sampling;
use crate::member::ActiveMember;
use crate::rpc::error::{no_state, status};
use crate::rpc::gateway::{Gateway, sight};
use crate::rpc::pagination::Page;
use crate::usage_history::{HOUR_MS, LONG_SPANS_MS};

/// Maximum number of nodes that an overview shows with their containers, and of containers of each.
const NODES_IN_DETAIL: usize = 48;
const CONTAINERS_OF_NODE: usize = 24;
/// Maximum number of containers in trouble, and on hold, that an overview names.
const TROUBLED_MAX: usize = 100;

#[derive(Clone)]
pub struct Dashboard {
    gateway: Gateway,
    terminals: Terminals,
}

impl Dashboard {
    pub fn new(gateway: Gateway) -> Dashboard {
        Dashboard { gateway, terminals: Terminals::default() }
    }
}

#[tonic::async_trait]
impl DashboardService for Dashboard {
    async fn log_in(&self, call: Request<v1::LogInRequest>) -> Result<Response<v1::Change>, Status> {
        login::log_in(&self.gateway, call).await
    }

    async fn login_options(
        &self,
        _: Request<v1::LoginOptionsRequest>,
    ) -> Result<Response<v1::LoginOptionsReply>, Status> {
        login::options(&self.gateway).map(Response::new).map_err(status)
    }

    async fn begin_oidc_login(
        &self,
        _: Request<v1::BeginOidcLoginRequest>,
    ) -> Result<Response<v1::BeginOidcLoginReply>, Status> {
        login::begin_oidc(&self.gateway).await.map(Response::new).map_err(status)
    }

    async fn finish_oidc_login(
        &self,
        call: Request<v1::FinishOidcLoginRequest>,
    ) -> Result<Response<v1::Change>, Status> {
        login::finish_oidc(&self.gateway, call).await
    }

    async fn create_session_token(
        &self,
        call: Request<v1::CreateSessionTokenRequest>,
    ) -> Result<Response<v1::CreateTokenReply>, Status> {
        login::create_token(&self.gateway, call).await
    }

    async fn log_out(&self, call: Request<v1::LogOutRequest>) -> Result<Response<v1::Change>, Status> {
        login::log_out(&self.gateway, call).await
    }

    async fn overview(&self, call: Request<v1::OverviewRequest>) -> Result<Response<v1::OverviewReply>, Status> {
        let path = methods::dashboard::OVERVIEW;
        let mut response = self.gateway.look(call, path, |active, state, _| Ok(overview(active, state))).await?;
        // The loss of the majority is marked afterwards, and an older leader gives no verdict.
        let reply = response.get_mut();
        if (reply.no_majority.is_some() || reply.verdict.is_none())
            && let Ok(active) = self.gateway.active()
            && let Some(state) = &active.handle.view().state
        {
            judge(&active, state, &alarms(&active, state), reply);
        }
        Ok(response)
    }

    async fn search(&self, call: Request<v1::SearchRequest>) -> Result<Response<v1::SearchReply>, Status> {
        self.gateway.look(call, methods::dashboard::SEARCH, search).await
    }

    async fn history(&self, call: Request<v1::HistoryRequest>) -> Result<Response<v1::HistoryReply>, Status> {
        let active = self.gateway.active().map_err(status)?;
        history(&active, call.get_ref()).map(Response::new).map_err(status)
    }

    type OpenTerminalStream = Replies<v1::OpenTerminalReply>;

    async fn open_terminal(
        &self,
        call: Request<v1::OpenTerminalRequest>,
    ) -> Result<Response<Self::OpenTerminalStream>, Status> {
        self.terminals.open(&self.gateway, call).await
    }

    async fn r#type(&self, call: Request<v1::TypeRequest>) -> Result<Response<v1::TypeReply>, Status> {
        self.terminals.type_in(&self.gateway, call).await
    }
}

fn overview(active: &ActiveMember, state: &State) -> v1::OverviewReply {
    let sight = sight(&active.handle);
    let alarms = alarms(active, state);
    let alarmed = alarmed(&alarms);
    let mut nodes: Vec<&Node> = state.nodes().map(|node| &**node).collect();
    nodes.sort_by_cached_key(|&node| natural(node.name.as_str()));
    let containers_max = if nodes.len() <= NODES_IN_DETAIL { CONTAINERS_OF_NODE } else { 0 };
    let glances = state.containers().map(|container| Glance::of(state, container, |node| sight(node).suspect));
    let mut troubled: Vec<Glance> = glances.filter(|glance| glance.troubled).collect();
    troubled.sort_by_cached_key(|glance| glance.order(&alarmed));
    let on_hold = state.containers().filter(|container| container.failure_history().hold.is_some());
    let mut reply = v1::OverviewReply {
        verdict: None,
        on_hold: on_hold.take(TROUBLED_MAX).map(|container| container.spec.name.to_string()).collect(),
        status: Some(super::cluster::member_status(active)),
        quorum: Some(quorum::members(active, state)),
        nodes: nodes
            .into_iter()
            .map(|node| node_brief(state, node, sight(node.id), containers_max, &alarmed))
            .collect(),
        troubled_count: u32::try_from(troubled.len()).unwrap_or(u32::MAX),
        troubled: troubled.into_iter().take(TROUBLED_MAX).map(|glance| glance.brief(state)).collect(),
        revision: state.revision().0,
        no_majority: None,
    };
    judge(active, state, &alarms, &mut reply);
    reply
}

fn alarms(active: &ActiveMember, state: &State) -> Vec<Alarm> {
    let mut alarms = crate::alarms::of_status(active, state);
    alarms.extend(active.lost_address().map(|text| cluster::AlarmKind::NO_MAJORITY.in_general(text)));
    alarms
}

fn judge(active: &ActiveMember, state: &State, alarms: &[Alarm], overview: &mut v1::OverviewReply) {
    let missing =
        |it: &std::sync::Arc<cluster::Container>| Some((it.spec.name.to_string(), evidence::missing(state, it)?));
    let first_fault = |node: &std::sync::Arc<cluster::Node>| {
        node.up()?;
        Some((node.name.to_string(), proto::convert::view::briefs::faults(state, node).into_iter().next()?))
    };
    let evidence = Evidence {
        node_faults: state.nodes().filter_map(first_fault).collect(),
        is_shut_down: state.shutdown().is_some_and(|shutdown| shutdown.stopped.is_some()),
        missing: state.containers().filter_map(missing).collect(),
        without_standby: active.handle.without_standby_in(state),
    };
    overview.verdict = Some(super::verdict::judge(overview, alarms, &evidence));
}

/// Returns the use of a container, if it runs.
fn usage_of(active: &ActiveMember, glance: &Glance) -> (Option<v1::UsagePoint>, Option<v1::VolumeUsage>) {
    let runs = matches!(glance.state, v1::ContainerState::Running | v1::ContainerState::Moving);
    if runs { active.usage.last(glance.container.id) } else { (None, None) }
}

/// Containers that are equal in that keep their order.
fn sort(active: &ActiveMember, state: &State, found: &mut [Glance], order: &str) -> Result<(), Problem> {
    fn by<'s, K: Ord>(found: &mut [Glance<'s>], order: &str, key: impl Fn(&Glance<'s>) -> K) {
        if order.starts_with('-') {
            found.sort_by_cached_key(|it| std::cmp::Reverse(key(it)))
        } else {
            found.sort_by_cached_key(key)
        }
    }
    let figure = |of: fn(v1::UsagePoint) -> u64| move |it: &Glance| usage_of(active, it).0.map(of);
    match order.trim_start_matches('-') {
        "" => {}
        "name" => by(found, order, |it| natural(it.container.spec.name.as_str())),
        "state" => by(found, order, |it| it.state.as_str_name()),
        "node" => by(found, order, |it| Some(natural(state.node(it.container.assignment()?.node)?.name.as_str()))),
        "address" => by(found, order, |it| it.container.addresses.first().copied()),
        "template" => by(found, order, |it| it.container.spec.template.clone()),
        "cpu" => by(found, order, figure(|it| it.cpu_millis)),
        "memory" => by(found, order, figure(|it| it.memory_bytes)),
        "network" => by(found, order, figure(|it| it.network_bytes)),
        "disk" => by(found, order, figure(|it| it.disk_bytes)),
        "volume" => by(found, order, |it| {
            let (point, volume) = usage_of(active, it);
            (volume.and_then(|it| it.own_percent()), point.map(|it| it.volume_bytes))
        }),
        _ => {
            return Err(Problem::invalid(
                "sort",
                "must be name, state, node, address, template, cpu, memory, network, disk or volume",
            ));
        }
    }
    Ok(())
}

fn search(active: &ActiveMember, state: &State, asked: &v1::SearchRequest) -> Result<v1::SearchReply, Problem> {
    let window = v1::PageRequest { size: asked.size, token: String::new() };
    let size = Page::of(Some(&window), "").map_err(|problem| problem.at("size"))?.size;
    let only = match asked.node.as_str() {
        "" => None,
        name => Some(request::node(state, "node", name)?.id),
    };
    let text = asked.text.trim().to_lowercase();
    let state_word = text.to_uppercase();
    let matches = |glance: &Glance| {
        let (spec, held) = (&glance.container.spec, glance.container.assignment());
        spec.name.as_str().contains(&text)
            || spec.template.as_str().contains(&text)
            || glance.container.addresses.iter().any(|address| address.to_string().contains(&text))
            || glance
                .container
                .annotations
                .iter()
                .any(|(key, value)| format!("{key}={value}").to_lowercase().contains(&text))
            || held.and_then(|held| state.node(held.node)).is_some_and(|node| node.name.as_str().contains(&text))
            || glance.state.as_str_name().strip_prefix("CONTAINER_STATE_") == Some(state_word.as_str())
    };
    let sight = sight(&active.handle);
    let there = state.containers().filter(|it| only.is_none() || it.assignment().map(|held| held.node) == only);
    let glances = there.map(|container| Glance::of(state, container, |node| sight(node).suspect));
    let mut found: Vec<Glance> = glances.filter(matches).collect();
    let alarms = alarms(active, state);
    let alarmed = alarmed(&alarms);
    found.sort_by_cached_key(|glance| glance.order(&alarmed));
    sort(active, state, &mut found, &asked.sort)?;
    let brief = |glance: Glance| {
        let (usage, volume) = usage_of(active, &glance);
        v1::ContainerBrief { usage, volume, ..glance.brief(state) }
    };
    Ok(v1::SearchReply {
        total: u32::try_from(found.len()).unwrap_or(u32::MAX),
        containers: found.into_iter().skip(asked.offset as usize).take(size).map(brief).collect(),
        revision: state.revision().0,
        no_majority: None,
    })
}

fn history(active: &ActiveMember, asked: &v1::HistoryRequest) -> Result<v1::HistoryReply, Problem> {
    let view = active.handle.view();
    let state = view.state.as_ref().ok_or_else(no_state)?;
    let span_ms = match i64::try_from(asked.since_ms) {
        Ok(0) => HOUR_MS,
        Ok(given) if given <= LONG_SPANS_MS[1] => given,
        _ => return Err(Problem::invalid("since_ms", "is more than the 35 days that are kept")),
    };
    let now_ms = state.unix_ms(crate::clock::cluster_time(state));
    let of = |id: String| Vec::from_iter(active.usage.of(&id, span_ms, now_ms));
    let series = match (asked.container.as_str(), asked.node.as_str()) {
        ("", "") if asked.since_ms == 0 => active.usage.newest(),
        ("", "") => active.usage.summaries(span_ms, now_ms),
        (name, "") => of(request::container(state, "container", name)?.id.to_string()),
        ("", name) => of(request::node(state, "node", name)?.id.to_string()),
        _ => return Err(Problem::invalid("node", "cannot be given together with a container")),
    };
    let named =
        |it: v1::UsageSeries| Some(v1::UsageSeries { name: usage_sampling::name_of(state, &it.id)?.to_string(), ..it });
    let interval_ms =
        active.usage.step_ms(span_ms).map_or(usage_sampling::interval(state).as_millis() as u64, |it| it as u64);
    Ok(v1::HistoryReply { series: series.into_iter().filter_map(named).collect(), interval_ms })
}
