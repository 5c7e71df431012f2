//! `--plan`, `--as-planned` and `cluster whatif`: shows what would happen before it does.

use anyhow::{Context, Result};
use clap::{ArgGroup, Args};
use proto::methods::Ask;
use proto::{Problem, v1};

use crate::client::Failure;
use crate::output::{cores, dash, escaped, facts, memory, table, time, word};
use crate::session::Session;

/// Whether an action is taken, only shown, or taken only as it was shown.
#[derive(Args, Clone, Debug, Default)]
pub struct Planning {
    /// Show what would start, stop and move, and change nothing
    #[arg(long, alias = "dry-run")]
    plan: bool,
    /// Act only if the plan is still the one that --plan showed with this digest
    #[arg(long, value_name = "DIGEST", conflicts_with = "plan", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    as_planned: Option<String>,
}

#[derive(Args)]
#[command(group = ArgGroup::new("question").required(true).multiple(true))]
#[command(after_help = "Example: quoratectl cluster whatif --lose node-1,node-2 --add 20 --like web")]
pub struct WhatIf {
    /// Nodes that are lost
    #[arg(long, value_name = "NODE,…", value_delimiter = ',', group = "question")]
    lose: Vec<String>,
    /// Number of containers that are added afterwards
    #[arg(long, value_name = "COUNT", requires = "like", group = "question")]
    add: Option<u32>,
    /// Container whose spec the added ones have
    #[arg(long, value_name = "CONTAINER", requires = "add")]
    like: Option<String>,
}

pub async fn what_if(session: &Session, WhatIf { lose, add, like }: WhatIf) -> Result<()> {
    let request = v1::ForeseeRequest { action: None, lose, add: add.unwrap_or(0), like: like.unwrap_or_default() };
    let reply = session.client.ask(request).await.context("ask what would happen")?;
    session.print("ForeseeReply", &reply, || shown(&reply));
    Ok(())
}

impl Planning {
    pub fn is_asked_for(&self) -> bool {
        self.plan || self.as_planned.is_some()
    }

    /// Makes a change as [`Session::order`] does. With `--plan` it prints the plan instead, and returns `None`.
    pub async fn order<A>(&self, session: &Session, request: A, doing: &str) -> Result<Option<v1::Change>>
    where
        A: Ask<Reply = v1::Change> + Into<v1::Action>,
    {
        match self.is_asked_for() {
            true => self.act(session, request.into(), doing).await,
            false => session.order(request, doing).await.map(Some),
        }
    }

    /// Makes a change and prints `done`, or prints its plan.
    pub async fn change<A>(&self, session: &Session, request: A, doing: &str, done: &str) -> Result<()>
    where
        A: Ask<Reply = v1::Change> + Into<v1::Action>,
    {
        if let Some(change) = self.order(session, request, doing).await? {
            session.print_change(&change, done);
        }
        Ok(())
    }

    /// Takes `action` as planned, or prints its plan and returns `None`.
    pub async fn act(&self, session: &Session, action: v1::Action, doing: &str) -> Result<Option<v1::Change>> {
        let question = v1::ForeseeRequest { action: Some(action.clone()), ..Default::default() };
        let Some(digest) = self.as_planned.clone() else {
            let reply = session.client.ask(question).await.with_context(|| format!("plan to {doing}"))?;
            let next = format!("next: the same command with `--as-planned {}` instead of `--plan`", reply.digest);
            session.print("ForeseeReply", &reply, || shown(&reply) + &next);
            return Ok(None);
        };
        let request = v1::CarryOutRequest { request_id: String::new(), action: Some(action), digest };
        let outcome = session.client.ask(request).await;
        let has_changed =
            matches!(&outcome, Err(Failure::Problem(Problem { reason, .. })) if &**reason == "plan-changed");
        if has_changed
            && !session.format.is_for_programs()
            && let Ok(now) = session.client.ask(question).await
        {
            eprint!("{}", escaped(&shown(&now)));
        }
        outcome.map(Some).with_context(|| doing.to_owned())
    }
}

fn shown(plan: &v1::ForeseeReply) -> String {
    let mut text = String::new();
    if !plan.moves.is_empty() {
        let rows = plan.moves.iter().map(|it| {
            let method = word(it.method().as_str_name(), "PLANNED_METHOD_");
            let pause = if it.pause_ms == 0 { "-".to_owned() } else { format!("up to {}", time(it.pause_ms)) };
            vec![it.container.clone(), dash(&it.from), dash(&it.to), method, pause, it.note.clone()]
        });
        text = table(&["container", "from", "to", "method", "pause", "note"], rows) + "\n\n";
    }
    let blocker = |it: &v1::PlannedBlocker| {
        let stays = if it.stays_on.is_empty() { "down".to_owned() } else { format!("on {}", it.stays_on) };
        let remedy = if it.remedy.is_empty() { String::new() } else { format!("\n  remedy: {}", it.remedy) };
        format!("{} stays {stays}: {}{remedy}", it.container, it.text)
    };
    let left = plan.left.unwrap_or_default();
    text + &facts(&[
        ("plan", plan.summary.clone()),
        ("blocked", plan.blockers.iter().map(blocker).collect::<Vec<_>>().join("\n")),
        ("note", plan.notes.join("\n")),
        ("room left", format!("{} cpu, {} memory", cores(left.cpu_millis), memory(left.memory_bytes))),
        ("not covered", plan.gap.clone()),
    ])
}
