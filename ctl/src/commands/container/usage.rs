//! `stats` and `top`: what containers use, and the processes of one.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use cluster::query::volumes::fill::Fill;
use proto::v1;

use crate::output::{cores, dash, escaped, memory, moment, space, table};
use crate::session::Session;

/// Interval between the two measurements that a rate is made of.
const BETWEEN: Duration = Duration::from_secs(1);

#[derive(Args)]
pub struct Stats {
    /// Name of the container, or @ID [default: all that run]
    #[arg(default_value = "", hide_default_value = true)]
    container: String,
    /// Only containers on this node
    #[arg(long, default_value = "", hide_default_value = true)]
    node: String,
    /// Resource to sort by, highest use first
    #[arg(long, value_enum, ignore_case = true)]
    sort: Option<Figure>,
    /// Show the past instead, up to 35 days: averages and peaks of all containers, or the history of one
    #[arg(long, value_name = "TIME", value_parser = crate::args::since, conflicts_with = "node")]
    since: Option<u64>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Figure {
    Cpu,
    Memory,
    Network,
    Disk,
    Volume,
}

/// A row of a table, behind its figures in the order of [`Figure`].
type Row = ([u64; 5], Vec<String>);

/// Measures twice, a second apart, for people; once for programs, which can compare the sums with those of their next
/// call.
pub async fn stats(session: &Session, Stats { container, node, sort, since }: Stats) -> Result<()> {
    if let Some(since_ms) = since {
        let is_course = !container.is_empty();
        let reply = session
            .client
            .ask(v1::HistoryRequest { container, node, since_ms })
            .await
            .context("ask what containers have used")?;
        session.print("HistoryReply", &reply, || past(&reply, is_course, sort));
        return Ok(());
    }
    let request = v1::UsageRequest { container, node, processes: false };
    let look = async || session.client.ask(request.clone()).await.context("ask what containers use");
    let mut reply = look().await?;
    let mut before = None;
    if !session.format.is_for_programs() {
        let first = Instant::now();
        tokio::time::sleep(BETWEEN).await;
        let next = look().await?;
        before = Some((std::mem::replace(&mut reply, next), first.elapsed()));
    }
    session.print("UsageReply", &reply, || {
        let (before, apart) = before.unwrap_or_default();
        used(&before, &reply, apart, sort)
    });
    // Scripts take every line of the table for a container.
    for it in reply.containers.iter().filter(|_| !session.format.is_for_programs()) {
        for (disk, usage) in it.disks.iter().filter_map(|it| Some((&it.disk, it.file_system?))) {
            eprintln!("{}", escaped(&format!("disk {disk} in {}: {}", it.container, space(usage))));
        }
    }
    Ok(())
}

fn used(before: &v1::UsageReply, now: &v1::UsageReply, apart: Duration, sort: Option<Figure>) -> String {
    let earlier: BTreeMap<_, _> = before.containers.iter().map(|it| ((&it.container, it.epoch), it)).collect();
    let rows = now.containers.iter().map(|it| {
        let then = earlier.get(&(&it.container, it.epoch)).copied().unwrap_or(it);
        let rate = |of: fn(&v1::ContainerUsage) -> u64| {
            of(it).saturating_sub(of(then)) as f64 / apart.as_secs_f64().max(f64::EPSILON)
        };
        let (cpu, network, disk) = (
            rate(|it| it.cpu_us),
            rate(|it| it.received_bytes + it.sent_bytes) as u64,
            rate(|it| it.read_bytes + it.written_bytes) as u64,
        );
        let own = it.volume.filter(|volume| !volume.is_shared);
        let cells = vec![
            it.container.clone(),
            it.node.clone(),
            format!("{:.2}", cpu / 1_000_000.0),
            memory(it.held_bytes()),
            memory(it.memory_limit_bytes),
            it.process_count.to_string(),
            format!("{}/s", memory(network)),
            if it.is_io_unknown { "-".to_owned() } else { format!("{}/s", memory(disk)) },
            size(it.files_bytes()),
            size(own.map_or(0, |it| it.bytes)),
            own.map_or("-".to_owned(), |it| format!("{}%", Fill::from(&it).bytes_percent)),
            own.filter(|it| it.inodes > 0).map_or("-".to_owned(), |it| format!("{}%", Fill::from(&it).inodes_percent)),
        ];
        ([cpu as u64, it.held_bytes(), network, disk, it.files_bytes()], cells)
    });
    let headings = [
        "name",
        "node",
        "cores",
        "memory",
        "of|limit",
        "processes",
        "network",
        "disk|disk i/o",
        "volume",
        "of|size",
        "full",
        "inodes",
    ];
    let mut text = sorted(&headings, rows.collect(), sort);
    if !now.silent.is_empty() {
        text.push_str(&format!("\nno answer from {}", now.silent.join(", ")));
    }
    text
}

fn past(reply: &v1::HistoryReply, is_course: bool, sort: Option<Figure>) -> String {
    let containers = reply.series.iter().filter(|series| series.id.starts_with('c'));
    let rows =
        containers.flat_map(|series| series.points.iter().map(move |point| (series, point))).map(|(series, it)| {
            let cells = vec![
                if is_course { moment(it.time_unix_ms) } else { series.name.clone() },
                cores(it.cpu_millis),
                cores(it.cpu_peak_millis),
                memory(it.memory_bytes),
                memory(it.memory_peak_bytes),
                format!("{}/s", memory(it.network_bytes)),
                format!("{}/s", memory(it.disk_bytes)),
                size(it.volume_bytes),
            ];
            ([it.cpu_millis, it.memory_bytes, it.network_bytes, it.disk_bytes, it.volume_bytes], cells)
        });
    let first = if is_course { "until (utc)" } else { "name" };
    sorted(&[first, "cores", "peak", "memory", "peak", "network", "disk|disk i/o", "volume"], rows.collect(), sort)
}

fn sorted(headings: &[&str], mut rows: Vec<Row>, sort: Option<Figure>) -> String {
    rows.sort_by_key(|(figures, _)| Reverse(sort.map(|figure| figures[figure as usize])));
    table(headings, rows.into_iter().map(|(_, cells)| cells))
}

fn size(bytes: u64) -> String {
    if bytes > 0 { memory(bytes) } else { "-".to_owned() }
}

/// Returns the root file system of a container as it was last measured.
pub(super) async fn volume(session: &Session, container: &str) -> Option<v1::VolumeUsage> {
    let request = v1::HistoryRequest { container: container.to_owned(), ..Default::default() };
    session.client.ask(request).await.ok()?.series.pop()?.volume
}

pub(super) fn described(it: v1::VolumeUsage) -> String {
    let whose = if it.is_shared { ", together with all else on its storage" } else { "" };
    space(it) + whose
}

pub async fn top(session: &Session, container: String) -> Result<()> {
    let doing = format!("list the processes of {container}");
    let request = v1::UsageRequest { container, node: String::new(), processes: true };
    let reply = session.client.ask(request).await.context(doing)?;
    session.print("UsageReply", &reply, || {
        let processes = reply.containers.iter().flat_map(|container| &container.processes);
        let rows = processes.map(|it| {
            let seconds = format!("{:.2} s", it.cpu_us as f64 / 1_000_000.0);
            vec![it.pid.to_string(), it.user.to_string(), seconds, memory(it.memory_bytes), dash(&it.command)]
        });
        table(&["pid", "user", "cpu", "memory", "command"], rows)
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_of_the_same_epoch() {
        let at = |epoch, cpu_us| v1::UsageReply {
            containers: vec![v1::ContainerUsage { container: "web".into(), epoch, cpu_us, ..Default::default() }],
            ..Default::default()
        };
        let cores = |before: &v1::UsageReply, now: &v1::UsageReply| {
            let text = used(before, now, Duration::from_secs(2), None);
            text.lines().nth(1).expect("a row").split_whitespace().nth(1).expect("cores").to_owned()
        };
        assert_eq!(cores(&at(1, 1_000_000), &at(1, 2_000_000)), "0.50");
        assert_eq!(cores(&at(1, 9_000_000), &at(2, 2_000_000)), "0.00", "a new epoch begins anew");
    }
}
