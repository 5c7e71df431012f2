//! The rows: each command with its output for programs. `fixture` replaces words in capitals.

/// Output of a command for programs.
#[derive(Clone, Copy)]
pub enum Says {
    /// A message of the API.
    Message(&'static str),
    /// The same with exit code 1 if the message reports a fault, which depends on the machine.
    Report(&'static str),
    /// Messages without an end.
    Stream(&'static str),
    /// Messages without an end, each with one of these keys. For calls that the REST interface does not have.
    Spoken(&'static [&'static str]),
    /// A message as JSON in every format, because another command reads it.
    Always(&'static str),
    /// An error with this reason: the command is refused in this cluster.
    Refused(&'static str),
    /// An object with these keys, made without a cluster.
    Own(&'static [&'static str]),
}

use Says::{Always, Message, Own, Refused, Report, Spoken, Stream};

pub struct Row {
    pub line: &'static str,
    pub says: Says,
}

const fn row(line: &'static str, says: Says) -> Row {
    Row { line, says }
}

const CHANGE: Says = Message("Change");

/// Each row finds what it needs, and the last ones leave the cluster as it was.
pub const ROWS: &[Row] = &[
    row("cluster init --name new --server EMPTY", Message("InitReply")),
    row("whoami", Message("WhoAmIReply")),
    row("account list", Message("ListAccountsReply")),
    row("cluster join-tokens", Message("ListJoinTokensReply")),
    row("cluster ca", Message("AuthoritiesReply")),
    row("cluster status", Message("StatusReply")),
    row("cluster settings", Message("GetSettingsReply")),
    row("cluster settings --handovers 5", Message("UpdateSettingsReply")),
    row("cluster quorum", Message("QuorumReply")),
    row("cluster capacity", Message("CapacityReply")),
    row("validate", Report("ValidateReply")),
    row("cluster release-brake", CHANGE),
    row("cluster transfer-leader", Message("TransferLeaderReply")),
    row("cluster add-member brief --api 127.0.0.1:1 --peer 127.0.0.1:2", Always("Admission")),
    row("cluster remove-member brief", CHANGE),
    row("cluster add-member more --api EMPTY --peer ITS-PEER --enrol", Message("Member")),
    row("cluster remove-member more", CHANGE),
    row("cluster add-member other --api EMPTY --peer ITS-PEER --learner", Always("Admission")),
    row("member enrol PRINTED --server ITS-API", Message("EnrolReply")),
    row("cluster remove-member other", CHANGE),
    row("member rejoin --server DAMAGED", Message("RejoinReply")),
    row("node join far --identity NEW-FILE --role standby --label rack=a", Message("JoinReply")),
    row("node list", Message("ListNodesReply")),
    row("node show node-1", Message("GetNodeReply")),
    row("node set-role far active", CHANGE),
    row("node cordon far", CHANGE),
    row("node uncordon far", CHANGE),
    row("node remove far", CHANGE),
    row("template register t --path templates/t --kind application", CHANGE),
    row("template list", Message("ListTemplatesReply")),
    row("template remove t", CHANGE),
    row("template import i --from TREE --storage shared", Message("ImportTemplateReply")),
    row("template show i", Message("TemplateInventoryReply")),
    row("template verify i", Message("VerifyTemplateReply")),
    row("template sync i --storage shared --verify", Message("SyncTemplatesReply")),
    row("template remove i", CHANGE),
    row("template discard DIGEST-OF-NOTHING", Message("DiscardTemplateReply")),
    row("storage register s --directory /srv", CHANGE),
    row("storage show s", Message("GetStorageReply")),
    row("storage list", Message("ListStoragesReply")),
    row("storage remove s", CHANGE),
    row("storage add s --local STORAGE-OF-ITS-OWN", Message("Storage")),
    row("storage remove s", CHANGE),
    row("network add w --subnet 10.99.0.0/24 --bridge none --pool 10.99.0.9-10.99.0.9", Message("Network")),
    row("network show w", Message("GetNetworkReply")),
    row("network list", Message("ListNetworksReply")),
    row("network remove w", CHANGE),
    row(
        "container create c --template plain --storage shared --memory 1MiB --cpu 10m -- COMMAND",
        Message("CreateContainerReply"),
    ),
    row(
        "container run r --template plain --storage shared --memory 1MiB --cpu 10m --stop-grace 1s -- TALKS",
        Message("Container"),
    ),
    row("container create d", Message("CreateContainerReply")),
    row("container remove d", CHANGE),
    row("container batch-create FILE-OF-ONE-SPEC", Message("BatchCreateContainersReply")),
    row("container list", Message("ListContainersReply")),
    row("container show r", Message("GetContainerReply")),
    row("container why r", Message("WhyReply")),
    row("container exec r -- /bin/echo inside", Spoken(&["started", "output", "ended"])),
    row("container console r", Refused("no-console")),
    row("container logs r", Message("LogsReply")),
    row("container stats", Message("UsageReply")),
    row("container top r", Message("UsageReply")),
    row("container annotate r colour=blue", CHANGE),
    row("container batch-annotate FILE-OF-ONE-ANNOTATION", Message("BatchAnnotateContainersReply")),
    row("apply -f MANIFEST --stopped", Message("PlanManifestReply")),
    row("get", Message("Manifest")),
    row("get container c", Message("Manifest")),
    row("delete -f MANIFEST", Message("PlanManifestReply")),
    row("schema", Own(&["$defs", "$schema", "additionalProperties", "description", "properties", "title", "type"])),
    row("container set-on-quorum-loss c keep", CHANGE),
    row("container start c", CHANGE),
    row("container delete c --wait", CHANGE),
    row("cluster whatif --lose node-1 --add 2 --like r", Message("ForeseeReply")),
    row("container move r --plan", Message("ForeseeReply")),
    row("container move r", Message("Container")),
    row("container failover r", Message("Container")),
    row("container set-health r --probe exec:/none --probe-every 1h", CHANGE),
    row("container set r --cpu 20m", CHANGE),
    row("container hold r --reason repair", CHANGE),
    row("container unhold r", CHANGE),
    row("container reset-budget r", CHANGE),
    row("container restart r --wait", Message("Container")),
    row("container stop r --wait", Message("Container")),
    row("container snapshot r s", Message("Container")),
    row("container snapshots r", Message("GetContainerReply")),
    row("container restore r s", Message("Container")),
    row("container clone r q", Message("Container")),
    row("container remove-snapshot r s", Message("Container")),
    row("container export r a", Message("Container")),
    row(
        "container import i --archive a --template plain --storage shared --memory 1MiB --cpu 10m",
        Message("Container"),
    ),
    row("container delete i", CHANGE),
    row("container delete q", CHANGE),
    row("container delete r", CHANGE),
    row("group add g --prefer node-1", CHANGE),
    row("group set g --failback idle", CHANGE),
    row(
        "container run gm --group g --template plain --storage shared --memory 1MiB --cpu 10m --stop-grace 1s -- COMMAND",
        Message("Container"),
    ),
    row("group list", Message("ListGroupsReply")),
    row("group show g", Message("GetGroupReply")),
    row("group move g --plan", Message("ForeseeReply")),
    row("group start g", CHANGE),
    row("group stop g --wait", Message("Group")),
    row("container delete gm", CHANGE),
    row("group remove g", CHANGE),
    row("storage leftovers shared", Message("LeftoversReply")),
    row("storage discard shared --all", Message("DiscardReply")),
    row("node drain node-1", Message("Node")),
    row("node maintain node-1", CHANGE),
    row("node reboot node-1", CHANGE),
    row("node return node-1", CHANGE),
    row("node leave node-1 --wait", Message("Node")),
    row("node confirm-down DARK --reason seen --i-verified", CHANGE),
    row("events", Message("ListEventsReply")),
    row("events --follow --from LATELY", Stream("Event")),
    row("completion bash", Own(&["script", "shell"])),
    row("manual NEW-FOLDER", Own(&["dir", "done"])),
    row("verbs", Own(&["methods", "verbs"])),
];
