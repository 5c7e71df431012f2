//! `batch-create` and `batch-annotate`: changes many containers from a file. Prints a result for each item, in their
//! order, and fails if one was refused. Items that a change of leader has interrupted are sent again.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cluster::RequestId;
use prost::Message;
use proto::convert::request::request_id;
use proto::{Problem, v1};
use tonic::Code;
use uuid::Uuid;

use super::read;
use crate::client::{Failure, PAUSE, may_pass};
use crate::output::{count, dash, table};
use crate::progress::with_spinner;
use crate::session::Session;

/// Maximum number of items in one request; the cluster takes no more.
const BATCH: usize = 1_000;
/// Maximum size of one request, unless a single item is larger: half of what the cluster takes.
const BATCH_BYTES: usize = 512 << 10;
/// Number of items that share a session. Members of every version remember that many results of each.
const ITEMS_OF_SESSION: u64 = 128;
/// Reason of an item that was sent when no member answered any more: it may be done.
const UNKNOWN: &str = "outcome-unknown";
/// Reason of an item that was not sent.
const UNTRIED: &str = "untried";

pub async fn create(session: &Session, file: &Path) -> Result<()> {
    let mut asked: v1::BatchCreateContainersRequest = read("BatchCreateContainersRequest", file)?;
    let batch = identify(session, asked.items.iter_mut().map(|item| &mut item.request_id))?;
    let names: Vec<String> =
        asked.items.iter().map(|it| it.spec.as_ref().map_or(String::new(), |spec| spec.name.clone())).collect();
    let call = async |items| {
        let reply = session.client.ask(v1::BatchCreateContainersRequest { items }).await;
        reply.map(|reply| reply.results)
    };
    let all = settled(asked.items, session.client.within(), call);
    let results = with_spinner(|| format!("creating {}", many(names.len())), all)
        .await
        .with_context(|| format!("create containers (--request-id {batch})"))?;
    let whole = v1::BatchCreateContainersReply { results };
    session.print("BatchCreateContainersReply", &whole, || described(&names, &whole.results));
    refused(&whole.results).map_err(|error| with_id(error, &whole.results, &batch))
}

pub async fn annotate(session: &Session, file: &Path) -> Result<()> {
    let mut asked: v1::BatchAnnotateContainersRequest = read("BatchAnnotateContainersRequest", file)?;
    let batch = identify(session, asked.items.iter_mut().map(|item| &mut item.request_id))?;
    let names: Vec<String> = asked.items.iter().map(|item| item.container.clone()).collect();
    let call = async |items| {
        let reply = session.client.ask(v1::BatchAnnotateContainersRequest { items }).await;
        reply.map(|reply| reply.results)
    };
    let all = settled(asked.items, session.client.within(), call);
    let results = with_spinner(|| format!("annotating {}", many(names.len())), all)
        .await
        .with_context(|| format!("annotate containers (--request-id {batch})"))?;
    let whole = v1::BatchAnnotateContainersReply { results };
    session.print("BatchAnnotateContainersReply", &whole, || described(&names, &whole.results));
    refused(&whole.results).map_err(|error| with_id(error, &whole.results, &batch))
}

/// Gives each item without an id one that follows from the id of the batch, which is returned.
fn identify<'a>(session: &Session, ids: impl Iterator<Item = &'a mut String>) -> Result<String> {
    let text = session.client.request_id();
    let batch = request_id(&text).map_err(|error| Failure::Problem(error.into()))?;
    ids.zip(0..).filter(|(id, _)| id.is_empty()).for_each(|(id, place)| *id = item_id(batch, place));
    Ok(text)
}

/// Returns an id in a session that is as old as that of `batch`, and that no other request uses.
fn item_id(batch: RequestId, place: u64) -> String {
    let random_bits = cluster::model::digest::of(&(batch.sequence, place / ITEMS_OF_SESSION)) & ((1 << 62) - 1);
    format!("{}/{}", Uuid::from_u128(batch.session.0 ^ random_bits), place % ITEMS_OF_SESSION)
}

/// Adds the id of the batch to `error` if a repetition can help.
fn with_id(error: anyhow::Error, results: &[v1::ItemResult], batch: &str) -> anyhow::Error {
    match results.iter().filter_map(problem).all(|problem| outcome(&problem.reason) == "refused") {
        true => error,
        false => error.context(format!("repeat the command with --request-id {batch}, which changes nothing twice")),
    }
}

/// An item of a batch.
trait Item: Clone + Message {
    fn request_id(&self) -> &str;
}

impl Item for v1::CreateContainerRequest {
    fn request_id(&self) -> &str {
        &self.request_id
    }
}

impl Item for v1::AnnotateContainerRequest {
    fn request_id(&self) -> &str {
        &self.request_id
    }
}

/// Returns the result of each item. Items that may succeed later are sent again with the same request ids, until
/// `within` is over.
async fn settled<I: Item>(
    items: Vec<I>,
    within: Duration,
    call: impl AsyncFn(Vec<I>) -> Result<Vec<v1::ItemResult>, Failure>,
) -> Result<Vec<v1::ItemResult>, Failure> {
    let whole = items;
    let mut all = Vec::with_capacity(whole.len());
    for items in requests(&whole) {
        let began = Instant::now();
        let mut results = match call(items.to_vec()).await {
            Ok(results) => results,
            Err(failure) if all.is_empty() => return Err(failure),
            // The results so far are kept. Once no member answers, the rest is not tried.
            Err(failure @ Failure::Unreachable { .. }) => {
                let unknown = Problem::new(Code::Unavailable, UNKNOWN, failure.to_string());
                all.extend(items.iter().map(|item| failed(item, unknown.clone())));
                let untried = Problem::new(Code::Unavailable, UNTRIED, "no member answered for an earlier one");
                all.extend(whole[all.len()..].iter().map(|item| failed(item, untried.clone())));
                break;
            }
            Err(failure) => items.iter().map(|item| failed(item, failure.problem().clone())).collect(),
        };
        loop {
            let open: Vec<usize> = (0..items.len())
                .filter(|at| results.get(*at).and_then(problem).as_ref().is_some_and(may_pass))
                .collect();
            if open.is_empty() || began.elapsed() >= within {
                break;
            }
            tokio::time::sleep(PAUSE).await;
            // The other results are kept.
            let Ok(again) = call(open.iter().map(|at| items[*at].clone()).collect()).await else { break };
            open.into_iter().zip(again).for_each(|(at, result)| results[at] = result);
        }
        all.append(&mut results);
    }
    Ok(all)
}

/// Splits `items` into requests that the cluster accepts.
fn requests<I: Message>(items: &[I]) -> impl Iterator<Item = &[I]> {
    let mut left = items;
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |item: &&I| {
            bytes += item.encoded_len();
            bytes <= BATCH_BYTES
        };
        // A single item that is too large is sent too, and the cluster refuses it.
        let fit = left.iter().take(BATCH).take_while(fits).count().max(1).min(left.len());
        let (request, rest) = left.split_at(fit);
        left = rest;
        (!request.is_empty()).then_some(request)
    })
}

fn failed(item: &impl Item, problem: Problem) -> v1::ItemResult {
    let request_id = item.request_id().to_owned();
    v1::ItemResult { request_id, problem: Some(problem.into()), ..v1::ItemResult::default() }
}

fn problem(result: &v1::ItemResult) -> Option<Problem> {
    let said = result.problem.as_ref()?;
    let problem = Problem::new(Code::from_i32(said.code), said.reason.as_str(), said.message.as_str());
    Some(problem.at(said.field.as_str()).hint(said.hint.as_str()))
}

fn many(containers: usize) -> String {
    count(u32::try_from(containers).unwrap_or(u32::MAX), "container")
}

fn described(names: &[String], results: &[v1::ItemResult]) -> String {
    let rows = names.iter().zip(results).map(|(name, result)| {
        let Some(problem) = &result.problem else {
            return vec![dash(name), dash(&result.container), "done".to_owned()];
        };
        let said = [&problem.field, &problem.message, &problem.hint].into_iter().filter(|it| !it.is_empty());
        let said: Vec<&str> = said.map(String::as_str).collect();
        vec![dash(name), dash(&result.container), format!("{}: {}", outcome(&problem.reason), said.join("; "))]
    });
    table(&["name", "id", "result"], rows)
}

/// Returns what a problem with this reason means for its item.
fn outcome(reason: &str) -> &'static str {
    match reason {
        // The member says "lost" itself when leadership changed.
        UNKNOWN | "lost" => "outcome unknown",
        UNTRIED => "not tried",
        _ => "refused",
    }
}

/// Errs with the first problem if an item was not done.
fn refused(results: &[v1::ItemResult]) -> Result<()> {
    let mut problems = results.iter().filter_map(problem);
    let Some(first) = problems.next() else { return Ok(()) };
    let (what, others) = (outcome(&first.reason), problems.count());
    Err(Failure::Problem(first))
        .with_context(|| format!("{} of {} failed, the first: {what}", 1 + others, results.len()))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    impl Item for String {
        fn request_id(&self) -> &str {
            self
        }
    }

    fn result(request_id: &str, problem: Option<Problem>) -> v1::ItemResult {
        v1::ItemResult { request_id: request_id.into(), problem: problem.map(Into::into), ..v1::ItemResult::default() }
    }

    #[tokio::test]
    async fn what_a_change_of_leader_caught_is_asked_for_again_and_nothing_else() {
        let asked = RefCell::new(Vec::new());
        let call = async |items: Vec<String>| {
            let is_first = asked.borrow().is_empty();
            asked.borrow_mut().push(items.clone());
            let lost = || Problem::new(Code::Unavailable, "lost", "leadership changed");
            let taken = || Problem::new(Code::AlreadyExists, "name-taken", "it is taken");
            let said = |item: &String| match item.as_str() {
                "caught" if is_first => result(item, Some(lost())),
                "taken" => result(item, Some(taken())),
                _ => result(item, None),
            };
            Ok(items.iter().map(said).collect())
        };
        let items = ["done", "caught", "taken"].map(str::to_owned).to_vec();
        let results = settled(items, Duration::from_secs(60), call).await.expect("answers");
        let refused: Vec<bool> = results.iter().map(|result| result.problem.is_some()).collect();
        assert_eq!((results[1].request_id.as_str(), &refused[..]), ("caught", &[false, false, true][..]));
        assert_eq!(*asked.borrow(), [vec!["done", "caught", "taken"], vec!["caught"]]);
    }

    #[tokio::test]
    async fn large_items_go_in_several_requests_and_a_failure_keeps_what_was_done_before() {
        let large = "x".repeat(BATCH_BYTES / 4);
        let items = [vec![large; 8], vec!["small".to_owned(); 1_500], vec!["y".repeat(2 * BATCH_BYTES)]].concat();
        let sizes: Vec<usize> = requests(&items).map(<[String]>::len).collect();
        assert_eq!(sizes, [3, 3, 1_000, 502, 1]);
        assert_eq!(requests::<String>(&[]).count(), 0);
        let call = async |items: Vec<String>| match items.len() {
            502 => Err(Problem::new(Code::ResourceExhausted, "body-too-large", "too large").into()),
            _ => Ok(items.iter().map(|_| result("", None)).collect()),
        };
        let results = settled(items, Duration::ZERO, call).await.expect("some are done");
        assert_eq!((results.len(), results.iter().filter(|it| it.problem.is_some()).count()), (1_509, 502));
    }

    #[tokio::test]
    async fn items_without_an_answer_are_not_called_refused() {
        let items: Vec<String> = (0..2_500).map(|at| at.to_string()).collect();
        let call = async |items: Vec<String>| match items[0].as_str() {
            "0" => Ok(items.iter().map(|item| result(item, None)).collect()),
            _ => Err(Failure::Unreachable {
                servers: "a:1".into(),
                within: Duration::from_secs(15),
                last: Problem::new(Code::Unavailable, "unreachable", "no answer").into(),
                uncertain: None,
            }),
        };
        let results = settled(items.clone(), Duration::ZERO, call).await.expect("the first are done");
        assert!(results.iter().zip(&items).all(|(result, item)| result.request_id == *item));
        let table = described(&items, &results);
        let count = |words: &str| table.matches(words).count();
        assert_eq!((count("done"), count("outcome unknown"), count("not tried")), (1_000, 1_000, 500));
        assert_eq!(count("refused"), 0);
    }

    #[test]
    fn ids_of_items_follow_from_the_id_of_their_batch_and_are_all_remembered() {
        let batch = |sequence| request_id(&format!("0199c3a0-7a51-7e0c-b4a2-5f0f6f1c9b1e/{sequence}")).expect("an id");
        let ids = |batch| (0..8_000).map(move |place| request_id(&item_id(batch, place)).expect("an id"));
        assert!(ids(batch(0)).eq(ids(batch(0))));
        assert!(ids(batch(0)).all(|id| id.sequence < 128 && id.session.born() == batch(0).session.born()));
        let all: std::collections::BTreeSet<_> =
            ids(batch(0)).chain(ids(batch(1))).chain([batch(0), batch(1)]).collect();
        assert_eq!(all.len(), 16_002);
    }

    #[test]
    fn refused_items_are_told_apart_and_fail_the_command() {
        let done = v1::ItemResult { container: "c1".into(), ..v1::ItemResult::default() };
        let problem = v1::Problem {
            code: 6,
            reason: "name-taken".into(),
            message: "b is taken".into(),
            ..v1::Problem::default()
        };
        let bad = v1::ItemResult { problem: Some(problem), ..v1::ItemResult::default() };
        assert!(refused(std::slice::from_ref(&done)).is_ok());
        let all = [done, bad];
        let error = refused(&all).expect_err("one is refused");
        assert_eq!(format!("{error:#}"), "1 of 2 failed, the first: refused: b is taken");
        assert!(described(&["a".into(), "b".into()], &all).contains("refused: b is taken"));
    }
}
