//! Turns the actions and questions of `PlanService` into commands, and shows forecasts.

use std::sync::Arc;

use cluster::planner::{ADDED_MAX, Blocker, Forecast, Method, Move, Question};
use cluster::{Command, Names as _, NodeId, State};
use prost::Message as _;

use super::request::{self, Identified, Mutation, Paths};
use super::{ConvertError, Result, required};
use crate::v1::{self, action::Action};

/// Each row has the field of `Action`, its variant, and its request.
macro_rules! actions {
    ($($field:literal $variant:ident $request:ident;)+) => {
        $(impl From<v1::$request> for v1::Action {
            fn from(request: v1::$request) -> v1::Action {
                v1::Action { action: Some(Action::$variant(request)) }
            }
        })+

        /// Returns the function that names the fields of a refusal of `action`.
        pub fn paths(action: Option<&v1::Action>) -> Paths {
            match action.and_then(|it| it.action.as_ref()) {
                $(Some(Action::$variant(_)) => {
                    |field| format!(concat!("action.", $field, ".{}"), v1::$request::path_of(field))
                })+
                None => request::said_as,
            }
        }

        fn command(action: v1::Action, state: &State) -> Result<Command> {
            match required("action", action.action)? {
                $(Action::$variant(it) => it.command(state).map_err(|error| error.under(concat!("action.", $field))),)+
            }
        }

        /// Returns the bytes of `action` without its request id.
        fn identity(action: Option<&v1::Action>) -> Vec<u8> {
            let mut action = action.cloned().unwrap_or_default();
            match &mut action.action {
                $(Some(Action::$variant(it)) => it.identify(String::new()),)+
                None => {}
            }
            action.encode_to_vec()
        }
    };
}

actions! {
    "start" Start StartContainerRequest;
    "stop" Stop StopContainerRequest;
    "restart" Restart RestartContainerRequest;
    "move" Move MoveContainerRequest;
    "fail_over" FailOver FailOverContainerRequest;
    "hold" Hold HoldContainerRequest;
    "unhold" Unhold UnholdContainerRequest;
    "delete" Delete DeleteContainerRequest;
    "drain" Drain DrainRequest;
    "return_node" ReturnNode ReturnRequest;
    "cordon" Cordon CordonRequest;
    "uncordon" Uncordon UncordonRequest;
    "remove_node" RemoveNode RemoveNodeRequest;
    "expect_reboot" ExpectReboot ExpectRebootRequest;
    "start_group" StartGroup StartGroupRequest;
    "stop_group" StopGroup StopGroupRequest;
    "move_group" MoveGroup MoveGroupRequest;
    "update_settings" UpdateSettings UpdateSettingsRequest;
    "rebalance" Rebalance RebalanceRequest;
    "begin_update" BeginUpdate BeginUpdateRequest;
}

impl Mutation for v1::CarryOutRequest {
    fn paths(&self) -> Paths {
        paths(self.action.as_ref())
    }

    fn command(self, state: &State) -> Result<Command> {
        command(required("action", self.action)?, state)
    }
}

/// Returns the question of `asked`, with names looked up in `state`.
pub fn question(asked: &v1::ForeseeRequest, state: &State) -> Result<Question> {
    let v1::ForeseeRequest { action, lose, add, like } = asked;
    if action.is_none() && lose.is_empty() && *add == 0 && like.is_empty() {
        return Err(ConvertError::missing("action").hint("give an action, nodes to lose, or containers to add"));
    }
    let add = match (*add, like.as_str()) {
        (0, "") => None,
        (0, _) => return Err(ConvertError::missing("add").hint("give the number of containers to add")),
        (_, "") => return Err(ConvertError::missing("like").hint("name the container that the new ones are like")),
        (add, _) if add > ADDED_MAX => return Err(ConvertError::invalid("add", format!("is above {ADDED_MAX}"))),
        (add, like) => Some((add, Arc::clone(&request::container(state, "like", like)?.spec))),
    };
    Ok(Question {
        lose: lose.iter().map(|node| Ok(request::node(state, "lose", node)?.id)).collect::<Result<_>>()?,
        command: action.clone().map(|action| command(action, state)).transpose()?,
        add,
    })
}

pub fn shown(state: &State, asked: &v1::ForeseeRequest, forecast: Forecast) -> v1::ForeseeReply {
    let (digest, summary) = (forecast.digest(&identity(asked.action.as_ref())), summary(&forecast));
    let Forecast { moves, blockers, notes, left, gap } = forecast;
    let name = |node: Option<NodeId>| node.map_or_else(String::new, |node| state.node_name(node));
    let step = |Move { container, from, to, method, pause, note }| v1::PlannedMove {
        container: container.to_string(),
        from: name(from),
        to: name(to),
        method: v1::PlannedMethod::from(method).into(),
        pause_ms: pause.as_millis(),
        note,
    };
    let blocker = |Blocker { container, stays_on, text, remedy, awaits_sibling: _ }| v1::PlannedBlocker {
        container: container.to_string(),
        stays_on: name(stays_on),
        text,
        remedy,
    };
    v1::ForeseeReply {
        moves: moves.into_iter().map(step).collect(),
        blockers: blockers.into_iter().map(blocker).collect(),
        summary,
        notes,
        left: Some(v1::Resources { cpu_millis: left.cpu_millis, memory_bytes: left.memory_bytes }),
        gap: gap.map(|gap| gap.to_string()).unwrap_or_default(),
        digest,
        revision: state.revision().0,
    }
}

super::same_variants! {
    Method = v1::PlannedMethod { Start, Stop, Restart, Live, Failover }
}

fn summary(forecast: &Forecast) -> String {
    let moves = |is: fn(&Move) -> bool| forecast.moves.iter().filter(|it| is(it)).count();
    let blocked = |runs: bool| forecast.blockers.iter().filter(|it| it.stays_on.is_some() == runs).count();
    let counts = [
        (moves(|it| it.method == Method::Live), "migrates live", "migrate live"),
        (moves(|it| it.method == Method::Restart && it.from != it.to), "moves by restart", "move by restart"),
        (moves(|it| it.method == Method::Restart && it.from == it.to), "restarts in place", "restart in place"),
        (moves(|it| it.method == Method::Failover), "fails over", "fail over"),
        (moves(|it| it.method == Method::Stop), "stops", "stop"),
        (moves(|it| it.method == Method::Start), "starts", "start"),
        (blocked(true), "cannot move", "cannot move"),
        (blocked(false), "stays down", "stay down"),
    ];
    let told = |(place, (count, one, several)): (usize, (usize, &str, &str))| match (place, count) {
        (0, 1) => format!("1 container {one}"),
        (0, _) => format!("{count} containers {several}"),
        (_, 1) => format!("1 {one}"),
        _ => format!("{count} {several}"),
    };
    let parts: Vec<String> = counts.into_iter().filter(|(count, ..)| *count > 0).enumerate().map(told).collect();
    if parts.is_empty() { "no container starts, stops or moves".to_owned() } else { parts.join(", ") }
}
