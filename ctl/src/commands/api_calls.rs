//! The API methods that each command calls. A test runs every command against a recorder and compares.

/// A command line for each command, and the methods it calls, in any order.
pub const COMMANDS: &[(&str, &[&str])] = &[
    ("cluster init", &["ClusterService.Init"]),
    ("account create a --role admin", &["AccessService.SetAccount"]),
    ("account list", &["AccessService.ListAccounts"]),
    ("account token a", &["AccessService.CreateToken"]),
    ("account remove-token a 1", &["AccessService.RemoveToken"]),
    ("account remove a", &["AccessService.ListAccounts", "AccessService.RemoveAccount"]),
    ("oidc set --issuer https://id.example.org", &["OidcService.Get", "OidcService.Set"]),
    ("oidc show", &["OidcService.Get"]),
    ("oidc map --group g --role admin", &["OidcService.Map"]),
    ("oidc unmap --group g", &["OidcService.Unmap"]),
    ("oidc off", &["OidcService.Remove"]),
    ("whoami", &["AccessService.WhoAmI"]),
    ("cluster join-token", &["AccessService.CreateJoinToken"]),
    ("cluster join-tokens", &["AccessService.ListJoinTokens"]),
    ("cluster remove-join-token 1", &["AccessService.RemoveJoinToken"]),
    ("cluster ca", &["AccessService.Authorities"]),
    ("cluster secure", &["AccessService.Secure"]),
    ("cluster status", &["ClusterService.Status"]),
    ("cluster settings --handovers 4", &["ClusterService.GetSettings", "ClusterService.UpdateSettings"]),
    (
        "cluster add-member m --api SERVER --peer SERVER --enrol",
        &["ClusterService.AddMember", "ClusterService.Enrol", "ClusterService.Status", WATCH],
    ),
    ("cluster remove-member m", &["ClusterService.RemoveMember"]),
    ("cluster transfer-leader", &["ClusterService.TransferLeader", "ClusterService.Status"]),
    ("cluster quorum", &["ClusterService.Quorum"]),
    ("cluster capacity", &["ClusterService.Capacity"]),
    ("cluster whatif --lose n", &["PlanService.Foresee"]),
    ("cluster rebalance --no-wait", &["ClusterService.Rebalance"]),
    ("cluster rebalance", &["ClusterService.Rebalance", "ClusterService.GetRebalance", "EventService.List", WATCH]),
    ("cluster shutdown --no-wait", &["ClusterService.ShutDown"]),
    ("cluster shutdown --plan", &["ClusterService.GetShutdown"]),
    ("cluster resume", &["ClusterService.Resume"]),
    ("cluster rebalance --abort", &["ClusterService.AbortRebalance"]),
    ("cluster update --no-wait", &["ClusterService.BeginUpdate"]),
    ("cluster update --pause", &["ClusterService.ControlUpdate"]),
    ("cluster update --status", &["ClusterService.GetUpdate"]),
    ("cluster release-brake", &["ClusterService.ReleaseBrake"]),
    ("member rejoin", &["ClusterService.Rejoin", "ClusterService.Status", WATCH]),
    ("member enrol EMPTY", &["ClusterService.Enrol"]),
    ("node join n --identity NEW", &["NodeService.Join"]),
    ("node list", &["NodeService.List"]),
    ("node show n", &["NodeService.Get"]),
    ("node set-role n standby", &["NodeService.SetRole"]),
    ("node confirm-never-paused n", &["NodeService.ConfirmNeverPaused"]),
    ("node cordon n", &["NodeService.Cordon"]),
    ("node uncordon n", &["NodeService.Uncordon"]),
    ("node drain n --no-wait", &["NodeService.Drain"]),
    ("node drain n --plan", &["PlanService.Foresee"]),
    ("node drain n --as-planned 1 --no-wait", &["PlanService.CarryOut"]),
    ("node maintain n", &["NodeService.Maintain"]),
    ("node reboot n", &["NodeService.ExpectReboot", "NodeService.Reboot"]),
    ("node return n", &["NodeService.Return"]),
    ("node leave n --wait", &["NodeService.Leave", "NodeService.Get", WATCH]),
    ("node confirm-down n --reason seen --incarnation 1 --i-verified", &["NodeService.ConfirmDown"]),
    ("node remove n", &["NodeService.Remove"]),
    ("template register t", &["TemplateService.Register"]),
    ("template import t --from /srv/t.tar --storage s", &[IMPORT]),
    ("template import t --from Cargo.toml --storage s", &["StorageService.Upload", IMPORT]),
    ("template catalogue", &["TemplateService.List"]),
    ("template catalogue https://example.org", &["TemplateService.SetCatalogue"]),
    ("template search debian", &["TemplateService.Search"]),
    ("template list", &["TemplateService.List"]),
    ("template show t", &["TemplateService.List", "TemplateService.Inventory"]),
    ("template verify t", &[VERIFY]),
    ("template sync t --storage s", &[SYNC]),
    ("template remove t", &["TemplateService.List", "TemplateService.Remove"]),
    ("template discard sha256:0", &["TemplateService.Discard"]),
    ("storage register s --directory /srv", &["StorageService.Register"]),
    ("storage add s --local /srv", &["StorageService.Register", "StorageService.Get", "NodeService.List", WATCH]),
    ("storage show s", &["StorageService.Get"]),
    ("storage list", &["StorageService.List"]),
    ("storage remove s", &["StorageService.Remove"]),
    ("storage adopt s --node n", &["StorageService.List", "BackupService.FindOrphans"]),
    ("storage adopt s --plan", &["BackupService.FindOrphans"]),
    ("storage promote --container c --node n --accept-data-loss", &["StorageService.Promote"]),
    ("storage set s --sync-rate 50MiB/s --verify-every Never", &["StorageService.Update"]),
    ("storage verify --container c", &["ContainerService.Get", "StorageService.Verify"]),
    ("storage repair --container c --keep n", &["StorageService.Repair"]),
    ("storage leftovers s", &["StorageService.Leftovers"]),
    ("storage discard s c1", &["StorageService.Discard"]),
    (
        "network add n --subnet 10.0.0.0/8 --bridge b --pool 10.0.0.1-10.0.0.9",
        &["NetworkService.Register", "NetworkService.Get", "NodeService.List", WATCH],
    ),
    (
        "network add n --bridge b --dhcp",
        &["NetworkService.Discover", "NetworkService.Register", "NetworkService.Get", "NodeService.List", WATCH],
    ),
    ("folder add f /srv", &["FolderService.Register", "FolderService.List", "NodeService.List"]),
    ("folder list", &["FolderService.List"]),
    ("folder set f --accept-late-writes on", &["FolderService.Update"]),
    ("folder remove f", &["FolderService.Remove"]),
    ("status", &["DashboardService.Overview"]),
    ("network show n", &["NetworkService.Get"]),
    ("network set n --default", &["NetworkService.SetDefault"]),
    (
        "network set n --name-server 10.0.0.2",
        &["NetworkService.Get", "ManifestService.Plan", "NetworkService.Register"],
    ),
    ("network set n --mtu 9000", &["NetworkService.Get", "ManifestService.Plan", "NetworkService.Register"]),
    ("network list", &["NetworkService.List"]),
    ("network remove n", &["NetworkService.Remove"]),
    ("service add s --address n --port 80", &["BalanceService.Create", "BalanceService.Get", WATCH]),
    ("service set s --drain 0", &["BalanceService.Apply"]),
    ("service show s", &["BalanceService.Get"]),
    ("service list", &["BalanceService.List"]),
    ("service stats s", &["BalanceService.Stats"]),
    ("service join s c", &["BalanceService.Join"]),
    ("service part s c", &["BalanceService.Part"]),
    ("service drain s c", &["BalanceService.Drain"]),
    ("service resume s c", &["BalanceService.Resume"]),
    ("service end-drain s c", &["BalanceService.EndDrain"]),
    ("service remove s", &["BalanceService.Remove"]),
    ("disk add d --storage s --size 1GiB", &["DiskService.Create", "DiskService.Get"]),
    ("disk set d --together", &["DiskService.Apply"]),
    ("disk show d", &["DiskService.Get"]),
    ("disk list", &["DiskService.List"]),
    ("disk move d --no-wait", &["DiskService.Get", "DiskService.Move"]),
    ("disk free d --no-wait", &["DiskService.Free"]),
    ("disk snapshot d s --no-wait", &["DiskService.Snapshot"]),
    ("disk restore d s --no-wait", &["DiskService.Restore"]),
    ("disk remove-snapshot d s --no-wait", &["DiskService.RemoveSnapshot"]),
    ("disk remove d", &["DiskService.Get", "DiskService.Remove"]),
    (
        "container create c --template t --storage s --memory 1MiB --cpu 1",
        &["TemplateService.List", "TemplateService.Search", "NetworkService.List", "ContainerService.Create"],
    ),
    (
        "container run c --template t --storage s --memory 1MiB --cpu 1",
        &[
            "TemplateService.List",
            "TemplateService.Search",
            "NetworkService.List",
            "ContainerService.Create",
            "ContainerService.Get",
            "ClusterService.GetShutdown",
            WATCH,
        ],
    ),
    ("container batch-create EMPTY-ITEMS", &["ContainerService.BatchCreate"]),
    ("container list", &["ContainerService.List"]),
    ("container show c", &["ContainerService.Get", "DashboardService.History"]),
    ("container start c", &["ContainerService.Start", "ClusterService.GetShutdown"]),
    ("container stop c", &["ContainerService.Stop"]),
    ("container restart c", &["ContainerService.Restart", "ClusterService.GetShutdown"]),
    ("container move c --storage s --no-wait", &["ContainerService.MoveToStorage"]),
    ("container move c", &["ContainerService.Get", "ContainerService.Move", WATCH]),
    ("container delete c", &["ContainerService.Delete"]),
    ("container why c", &["ContainerService.Why"]),
    ("container exec c -- true", &["ContainerService.Get", EXEC]),
    ("container shell c", &["ContainerService.Get", EXEC]),
    ("list", &["ContainerService.List"]),
    ("exec c true", &["ContainerService.Get", EXEC]),
    ("shell c", &["ContainerService.Get", EXEC]),
    ("container console c", &[EXEC]),
    ("container logs c", &[LOGS]),
    ("container stats", &["ContainerService.Usage"]),
    ("container top c", &["ContainerService.Usage"]),
    ("container annotate c a=b", &["ContainerService.Annotate"]),
    ("container set-on-quorum-loss c keep", &["ContainerService.SetOnQuorumLoss"]),
    ("container reset-budget c", &["ContainerService.ResetBudget"]),
    ("container set-health c --probe tcp:80", &["ContainerService.SetHealth"]),
    ("container set c --cpu 2", &["ContainerService.SetResources"]),
    ("container set c --fuse", &["ContainerService.Get", "ContainerService.Apply"]),
    ("container rename c d", &["ContainerService.Get", "ContainerService.Rename"]),
    ("container wait c", &["ContainerService.Wait"]),
    ("container cp EMPTY c:/", &["ContainerService.Get", EXEC]),
    ("container rescue c", &["ContainerService.Get", EXEC]),
    ("container undelete c", &["ContainerService.Undelete", "EventService.List"]),
    ("container stats --since 1d", &["DashboardService.History"]),
    ("container set c --cpu 2 --plan", &["ContainerService.Get", "ManifestService.Plan"]),
    ("operation list", &["OperationService.List"]),
    ("operation show o", &["OperationService.Get"]),
    ("operation wait o", &["OperationService.Get"]),
    ("operation cancel o", &["OperationService.Cancel"]),
    (
        "report NEW",
        &[
            "BackupService.Status",
            "BackupTargetService.List",
            "BalanceService.List",
            "ClusterService.GetSettings",
            "ContainerService.List",
            "DashboardService.History",
            "DashboardService.Overview",
            "DiskService.List",
            "EventService.List",
            "GroupService.List",
            "NetworkService.List",
            "NodeService.List",
            "OperationService.List",
            "StorageService.List",
            "TemplateService.List",
        ],
    ),
    ("container create c --template debian/13", &["NetworkService.List", "TemplateService.Fetch"]),
    ("container hold c --reason r", &["ContainerService.Hold"]),
    ("container hold c --checks-only", &["ContainerService.HoldChecks"]),
    ("container unhold c", &["ContainerService.Unhold"]),
    ("container failover c", &["ContainerService.Get", "ContainerService.FailOver", WATCH]),
    ("container snapshot c s --no-wait", &["ContainerService.TakeSnapshot"]),
    ("snapshot create c s --no-wait", &["ContainerService.TakeSnapshot"]),
    ("snapshot list c", &["ContainerService.Get"]),
    ("snapshot restore c s --no-wait", &["ContainerService.Get", "ContainerService.RestoreSnapshot"]),
    ("snapshot delete c s --no-wait", &["ContainerService.RemoveSnapshot"]),
    ("container snapshots c", &["ContainerService.Get"]),
    ("container restore c s --no-wait", &["ContainerService.Get", "ContainerService.RestoreSnapshot"]),
    ("container remove-snapshot c s --no-wait", &["ContainerService.RemoveSnapshot"]),
    ("container clone c d --no-wait", &["ContainerService.CloneContainer"]),
    ("container export c a --no-wait", &["ContainerService.Export"]),
    (
        "container import c --archive a --template t --storage s --memory 1MiB --cpu 1 --no-wait",
        &["TemplateService.List", "TemplateService.Search", "NetworkService.List", "ContainerService.Import"],
    ),
    ("container batch-annotate EMPTY-ITEMS", &["ContainerService.BatchAnnotate"]),
    ("group add g", &["GroupService.Add"]),
    ("group set g --failback idle", &["GroupService.Apply"]),
    ("group list", &["GroupService.List"]),
    ("group show g", &["GroupService.Get"]),
    ("group start g", &["GroupService.Start", "ClusterService.GetShutdown"]),
    ("group stop g", &["GroupService.Stop"]),
    ("group move g --no-wait", &["GroupService.Move"]),
    ("group remove g", &["GroupService.Remove"]),
    (
        "backup target add t /srv",
        &["BackupTargetService.List", "BackupTargetService.Apply", "BackupTargetService.Check"],
    ),
    ("alarms", &["NotificationService.ListAlarms"]),
    ("notify add t program:p", &["NotificationService.List", "NotificationService.Apply"]),
    ("notify set t program:p", &["NotificationService.Apply"]),
    ("notify list", &["NotificationService.List"]),
    ("notify history", &["NotificationService.List"]),
    ("notify test t", &["NotificationService.Test"]),
    ("notify remove t", &["NotificationService.Remove"]),
    ("backup target set t", &["BackupTargetService.Apply"]),
    ("backup target list", &["BackupTargetService.List"]),
    ("backup target check t", &["BackupTargetService.Check"]),
    ("backup target password t", &["BackupTargetService.GetPassword"]),
    ("backup target remove t", &["BackupTargetService.Remove"]),
    ("backup schedule --every 1d", &["BackupTargetService.List"]),
    ("backup set c --off", &["ContainerService.Get", "ContainerService.Apply"]),
    ("backup create --no-wait", &["BackupService.Start"]),
    ("backup verify --no-wait", &["BackupService.Verify"]),
    ("backup status", &["BackupService.Status"]),
    ("backup list", &["BackupService.List"]),
    ("backup ls c /etc", &["BackupService.Get", "BackupService.ListFiles"]),
    ("backup pin 0", &["BackupService.Get", "BackupService.Pin"]),
    ("backup unpin 0", &["BackupService.Unpin"]),
    ("backup show 0", &["BackupService.Get"]),
    ("backup forget 0 --no-wait", &["BackupService.Forget"]),
    ("backup runs", &["BackupService.ListRuns"]),
    ("backup cancel 1", &["BackupService.CancelRun"]),
    ("backup restore c --no-wait", &["BackupService.Get", "ContainerService.Get", "BackupService.Restore"]),
    ("backup restore c --path /a --no-wait", &["BackupService.Get", "BackupService.RestoreFiles"]),
    ("backup restore-disk d --no-wait", &["BackupService.Get", "DiskService.Get", "BackupService.FillDisk"]),
    ("backup restore-cluster --plan", &["BackupService.Get", "BackupService.List"]),
    (
        "apply -f MANIFEST",
        &["TemplateService.List", "TemplateService.Search", "ManifestService.Plan", "ContainerService.Apply"],
    ),
    ("delete -f MANIFEST --no-wait", &["ManifestService.Plan", "ContainerService.Delete"]),
    (
        "get",
        &[
            "BackupTargetService.List",
            "BalanceService.List",
            "ContainerService.List",
            "DiskService.List",
            "GroupService.List",
            "FolderService.List",
            "NetworkService.List",
            "StorageService.List",
            "TemplateService.List",
        ],
    ),
    ("validate", &["ValidationService.Validate"]),
    ("events", &["EventService.List"]),
    ("events --follow", &["EventService.List", WATCH]),
];

const WATCH: &str = "EventService.Watch";
const IMPORT: &str = "TemplateService.Import";
const VERIFY: &str = "TemplateService.Verify";
const SYNC: &str = "TemplateService.Sync";
const EXEC: &str = "ContainerService.Exec";
const LOGS: &str = "ContainerService.Logs";

/// Methods that the recorder of the test never sees: one is for the cluster of a token alone, and the others follow only
/// an answer that is not empty.
const UNRECORDED: [&str; 5] = [
    "AccessService.ReplaceToken",
    "BackupService.Adopt",
    "ClusterService.Reconnect",
    "ContainerService.Rescue",
    "StorageService.TakeCopies",
];

/// Returns all methods that commands call, as `NodeService.Drain`, sorted.
pub fn methods() -> Vec<&'static str> {
    let mut called: Vec<&str> = COMMANDS.iter().flat_map(|(_, rpcs)| rpcs.iter().copied()).chain(UNRECORDED).collect();
    called.sort_unstable();
    called.dedup();
    called
}

/// Returns all commands, as `node drain`, hidden ones included.
pub fn commands(command: &clap::Command) -> Vec<String> {
    fn leaves(command: &clap::Command, path: &str, found: &mut Vec<String>) {
        let mut below = command.get_subcommands().filter(|it| it.get_name() != "help").peekable();
        if below.peek().is_none() {
            found.push(path.to_owned());
        }
        for inner in below {
            leaves(inner, format!("{path} {}", inner.get_name()).trim_start(), found);
        }
    }
    let mut found = Vec::new();
    leaves(command, "", &mut found);
    found
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;
    use std::time::Duration;

    use clap::{CommandFactory, Parser};
    use tokio::sync::watch;

    use super::*;
    use crate::{Cli, mock};

    /// Commands that call no API, or only that of a playground.
    const ASK_NOBODY: [&str; 11] = [
        "node bridge",
        "dev",
        "completion",
        "manual",
        "schema",
        "verbs",
        "join",
        "reconnect",
        "login",
        "logout",
        "version",
    ];

    type Seen = watch::Sender<BTreeSet<String>>;

    /// Answers every call with an empty message, and records its method.
    async fn recorder() -> (String, Arc<Seen>) {
        let seen = Arc::new(watch::Sender::new(BTreeSet::new()));
        let told = seen.clone();
        let address = mock::member(move |method, _| {
            told.send_modify(|seen| {
                seen.insert(method);
            });
            (vec![Vec::new()], Ok(()))
        });
        (address.await, seen)
    }

    /// Runs a command to its end; one that waits for something is stopped once all `expected` methods were called.
    async fn called_by(line: &str, expected: &BTreeSet<String>) -> BTreeSet<String> {
        let folder = tempfile::tempdir().expect("temporary folder");
        let file = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).expect("written");
            path.display().to_string()
        };
        let (address, seen) = recorder().await;
        let words = ["quoratectl", "--server", &address, "--timeout", "60s"].map(str::to_owned);
        let line = line.split(' ').map(|word| match word {
            "SERVER" => address.clone(),
            "EMPTY" => file("empty", "{}"),
            "EMPTY-ITEMS" => file("items", r#"{"items": [{}]}"#),
            "MANIFEST" => file("manifest", "containers: [{name: a, template: t}]"),
            "NEW" => folder.path().join("identity.json").display().to_string(),
            word => word.to_owned(),
        });
        let cli = Cli::try_parse_from(words.into_iter().chain(line)).expect("a command line");
        let mut seen = seen.subscribe();
        let all = async {
            if !expected.contains(WATCH) {
                std::future::pending::<()>().await;
            }
            seen.wait_for(|seen| seen.is_superset(expected)).await.map(drop).expect("the recorder lives");
        };
        // The reaction of a command to an empty message does not matter here.
        let _ = tokio::time::timeout(Duration::from_secs(60), async {
            tokio::select! { ended = Box::pin(crate::run(cli)) => drop(ended), () = all => {} }
        })
        .await;
        seen.borrow().clone()
    }

    /// Without optimization the commands need about 2 MiB of stack, which a main thread has, but not that of a test.
    #[test]
    fn commands_call_the_methods_in_the_table() {
        let thread = std::thread::Builder::new().stack_size(8 << 20).spawn(compare_calls_with_the_table);
        thread.expect("a thread").join().expect("the table is right");
    }

    #[tokio::main(flavor = "multi_thread", worker_threads = 2)]
    async fn compare_calls_with_the_table() {
        let mut wrong = Vec::new();
        for (line, rpcs) in COMMANDS {
            let expected = rpcs.iter().map(|it| (*it).to_owned()).collect();
            let called = called_by(line, &expected).await;
            // Events may arrive after the command has ended.
            let shown = expected.contains(WATCH).then(|| WATCH.to_owned());
            let called: BTreeSet<String> = called.into_iter().chain(shown).collect();
            wrong.extend((called != expected).then(|| format!("{line}: {called:?} instead of {expected:?}")));
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn every_command_is_in_the_table() {
        let found = commands(&Cli::command());
        assert!(found.iter().any(|leaf| leaf == "node drain"), "{found:?}");
        for leaf in found.iter().filter(|leaf| !ASK_NOBODY.iter().any(|it| leaf.starts_with(it))) {
            let there = COMMANDS.iter().any(|(line, _)| *line == leaf || line.starts_with(&format!("{leaf} ")));
            assert!(there, "`{leaf}` is not in the table of commands");
        }
    }

    #[test]
    fn every_method_with_a_route_has_a_command() {
        let called = methods();
        let is_for_page = |path: &str| path.contains(".DashboardService/") || path.ends_with(".ManifestService/Read");
        // `network set` does the same by `Register` with a mask.
        let is_shorthand = |path: &str| path.ends_with(".NetworkService/SetNameServers");
        let routes = proto::rest::routes().iter();
        for route in routes.filter(|route| !is_for_page(&route.grpc_path) && !is_shorthand(&route.grpc_path)) {
            let name = route.grpc_path.trim_start_matches("/quorate.v1.").replace('/', ".");
            assert!(called.contains(&name.as_str()), "{name} has no command");
        }
    }
}
