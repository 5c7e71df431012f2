//! The alert rules and the Grafana dashboard name only metrics that a member serves. Prometheus takes an unknown name
//! for a metric without samples, so a wrong name would silence an alert without any error.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};
use tests::processes::{Cluster, not_run, run, until_so};

const RULES: &str = include_str!("../../../deploy/prometheus/alerts.yml");
const RULE_TESTS: &str = include_str!("../../../deploy/prometheus/alerts.test.yml");
const DASHBOARD: &str = include_str!("../../../deploy/prometheus/grafana-dashboard.json");
const MANUAL: &str = include_str!("../../../docs/operate/monitoring.md");

#[test]
fn rules_and_dashboard_name_only_metrics_that_are_served() {
    // A metric with labels is served only while there is an object for it, so the cluster gets one of each kind.
    let mut cluster = Cluster::start("monitoring", 1, "relaxed");
    cluster.furnish();
    quoratectl(&cluster, "network add lan --subnet 10.78.0.0/24 --bridge none --pool 10.78.0.9-10.78.0.19");
    quoratectl(&cluster, "service add www --address lan --port 80 --no-wait");
    quoratectl(&cluster, "disk add data --storage shared --size 64MiB");
    cluster.join("node-1").start(&[], &[]);
    cluster.until_up("node-1");
    cluster.create("web", json!({}));
    cluster.until_runs("web");
    quoratectl(&cluster, "container create back --template plain --storage shared --network lan --service www -- true");

    let mut missing = &metric_names(RULES) | &metric_names(DASHBOARD);
    if Command::new("restic").arg("version").output().is_ok() {
        quoratectl(&cluster, &format!("backup target add vault {}", cluster.path().join("vault").display()));
        quoratectl(&cluster, "backup schedule --every 1d");
    } else {
        not_run("", "the metrics of backups need restic");
        missing.retain(|name| !name.starts_with("quorate_backup_"));
    }

    until_so("every metric is served; the output names those that are not", || {
        let metrics = cluster.members[0].get("/metrics").body;
        let served: BTreeSet<&str> = metrics.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
        let count_before = missing.len();
        missing.retain(|name| !served.contains(name));
        if missing.len() < count_before {
            eprintln!("not served yet: {missing:?}");
        }
        missing.is_empty()
    });
}

#[test]
fn every_panel_queries_a_metric() {
    let dashboard: Value = serde_json::from_str(DASHBOARD).expect("the dashboard is JSON");
    for panel in dashboard["panels"].as_array().expect("a list of panels") {
        for target in panel["targets"].as_array().expect("a list of queries") {
            let query = target["expr"].as_str().expect("a query");
            assert!(!metric_names(query).is_empty(), "{query} names no metric of Quorate");
        }
    }
}

#[test]
fn every_alert_is_tested_and_documented() {
    let alerts: Vec<&str> = RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(!alerts.is_empty());
    for alert in alerts {
        assert!(RULE_TESTS.contains(&format!("alertname=\"{alert}\"")), "{alert} fires in no test");
        assert!(MANUAL.contains(&format!("| `{alert}` |")), "docs/operate/monitoring.md does not list {alert}");
    }
}

#[track_caller]
fn quoratectl(cluster: &Cluster, line: &str) {
    let words: Vec<&str> = ["--server", cluster.members[0].api.as_str()].into_iter().chain(line.split(' ')).collect();
    let ended = run("quoratectl", &words, &[]);
    assert_eq!(ended.code, Some(0), "{line}: {ended:?}");
}

fn metric_names(text: &str) -> BTreeSet<&str> {
    text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_').filter(|it| it.starts_with("quorate_")).collect()
}
