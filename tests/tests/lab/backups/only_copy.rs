//! Tries every method of the API that can remove or overwrite files on a protected container.

use std::collections::BTreeSet;

use proto::v1::{self, container_service_client::ContainerServiceClient, submit_request::Change};
use tests::lab::outside::outside;
use tests::processes::{http, request_id};

use super::*;

const MEMBER: &str = "10.77.0.1:7440";
const PROTECTED: &str = "db is protected";

struct Trial<'a> {
    lab: &'a Lab,
    /// The methods of the table that were not tried yet.
    untried: BTreeSet<&'static str>,
    id: String,
    /// The only copy of the newest file of `db`.
    file: PathBuf,
}

impl Trial<'_> {
    #[track_caller]
    fn tried(&mut self, method: &str) {
        assert!(self.untried.remove(method), "{method} is not in the table, or was tried twice");
        assert_eq!(fs::read_to_string(&self.file).expect(method), "second\n", "{method}");
    }

    #[track_caller]
    fn refuses(&mut self, method: &str, line: &str, words: &str) {
        refused(self.lab, line, words);
        self.tried(method);
    }

    /// For requests that `quoratectl` would not send.
    #[track_caller]
    fn refuses_request(&mut self, method: &str, mut body: Value, words: &str) {
        let grpc_path = format!("/quorate.v1.{}", method.replace('.', "Service/"));
        let route = proto::rest::routes().iter().find(|it| it.grpc_path == grpc_path).expect("a route");
        let path = route.template.replace("{container}", "db").replace("{storage}", "copies");
        body["requestId"] = request_id().into();
        let answer = outside(self.lab, move || http::call(MEMBER, "POST", &path, Some(&body))).expect("an answer");
        assert!(answer.status / 100 == 4 && answer.body.contains(words), "{method}: {answer:?}");
        self.tried(method);
    }
}

#[test]
fn no_method_destroys_the_files_of_a_protected_container() {
    with_vault("backups::only_copy::no_method_destroys_the_files_of_a_protected_container", 64, |lab| {
        lab.line("disk add data --storage shared --size 64MiB");
        run(lab, "db", "--protected --shared-disk data=/srv");
        lab.await_holder("data", "db");
        script(lab, "db", "echo first | tee /data/file >/srv/file");
        lab.line("container snapshot db first");
        let backup = back_up(lab, "db")["made"]["id"].as_str().expect("an id").to_owned();
        script(lab, "db", "echo second | tee /data/file >/srv/file");

        let table = include_str!("../../wire/destructive.txt").lines();
        let rows = table.filter_map(|line| line.strip_prefix("way-back ").or(line.strip_prefix("word ")));
        let id = lab.containers(&["db".into()]).remove(0).id;
        let file = lab.dir.join("shared/containers").join(&id).join("file");
        let trial = &mut Trial { lab, untried: rows.filter_map(|row| row.split(' ').next()).collect(), id, file };
        while_it_runs(trial);
        of_backups(trial, &backup);
        of_mirrors(trial);
        while_it_is_stopped(trial);
        assert_eq!(trial.untried, BTreeSet::new());

        lab.line("container start db --wait");
        lab.line("disk move data");
        assert_eq!(script(lab, "db", "cat /data/file /srv/file"), "second\nsecond\n");
    });
}

fn while_it_runs(trial: &mut Trial) {
    let lab = trial.lab;
    trial.refuses("Backup.RestoreFiles", "backup restore db --path /data/file --replace", PROTECTED);
    trial.refuses("Container.Delete", "container delete db", PROTECTED);
    trial.refuses_request(
        "Plan.CarryOut",
        json!({ "action": { "delete": { "container": "db" } }, "digest": "0" }),
        PROTECTED,
    );
    trial.refuses("Storage.Discard", &format!("storage discard shared c{}", trial.id), "belongs to container db");
    trial.refuses("Storage.Remove", "storage remove shared", "in use");
    trial.refuses("Template.Remove", "template remove shell", "in use");
    let templates = lab.line("template list")["templates"].take();
    let shell = templates.as_array().into_iter().flatten().find(|it| it["name"] == "shell").expect("it is there");
    trial.refuses(
        "Template.Discard",
        &format!("template discard {}", shell["digest"].as_str().expect("text")),
        "uses it",
    );
    trial.refuses("Node.Remove", &format!("node remove {}", lab.containers(&["db".into()])[0].node), "node-");
    let spec = json!({ "name": "other", "template": "shell", "storage": "shared" });
    trial.refuses_request("Backup.Adopt", json!({ "spec": spec, "orphan": "c999" }), "old_cluster_is_off");
    trial.refuses_request("Container.RemoveSnapshot", json!({ "live": true }), "name");

    trial.refuses("Disk.Remove", "disk remove data", "in use by container db");
    trial.refuses("Disk.RemoveSnapshot", "disk remove-snapshot data all", "there is no snapshot all");
    refused(lab, "disk add data --device /dev/disk/by-id/none --format", "exists already");
    for (name, word, is_formatted) in [("used", "", false), ("new", "--format", true)] {
        lab.line(&format!("disk add {name} --device /dev/disk/by-id/{name} {word}"));
        assert_eq!(lab.disk(name)["untouched"], is_formatted);
    }
    trial.tried("Disk.Create");
    let snapshot = format!("backup-{}", number(&lab.line("backup restore-disk data")["runs"][0]["number"]));
    assert_eq!(script(lab, "db", "cat /srv/file"), "second\n");
    trial.tried("Backup.FillDisk");
    lab.line("disk free data");
    trial.refuses("Disk.Restore", &format!("disk restore data {snapshot}"), PROTECTED);
}

fn of_backups(trial: &mut Trial, backup: &str) {
    let lab = trial.lab;
    lab.line(&format!("backup pin {backup}"));
    trial.refuses("Backup.Forget", &format!("backup forget {backup}"), "is pinned");
    trial.refuses("BackupTarget.Remove", "backup target remove vault", "pinned backups");
    back_up(lab, "db");
    lab.line("backup schedule --keep-last 1 --keep-within 0");
    lab.line("backup forget");
    assert_eq!(backups_of(lab, "db")[1]["id"], backup);
    trial.tried("BackupTarget.Apply");
}

/// This kernel may have no DRBD, so the container on the mirror never runs.
fn of_mirrors(trial: &mut Trial) {
    let lab = trial.lab;
    lab.line(&format!("storage register copies --mirror {}/copies", lab.dir.display()));
    lab.line(&format!("container create twice {USUAL} --storage copies --protected -- sleep 1"));
    trial.refuses_request("Storage.Promote", json!({ "container": "twice", "node": "node-1" }), "accept_data_loss");
    trial.refuses_request("Storage.Repair", json!({ "container": "twice" }), "keep");
}

fn while_it_is_stopped(trial: &mut Trial) {
    let lab = trial.lab;
    lab.line("container stop db --wait");
    trial.refuses("Backup.Restore", "backup restore db", PROTECTED);
    trial.refuses("Container.RestoreSnapshot", "container restore db first", PROTECTED);
    let container = || "db".to_owned();
    for change in [
        Change::Delete(v1::DeleteContainerRequest { request_id: request_id(), container: container() }),
        Change::RestoreSnapshot(v1::RestoreSnapshotRequest {
            request_id: request_id(),
            container: container(),
            name: "first".into(),
        }),
    ] {
        let answer = submit(lab, change);
        assert!(answer.contains(PROTECTED), "{answer}");
    }
    trial.tried("Container.Submit");

    let archive = lab.dir.join("shared/archives/monday.tar.zst");
    fs::create_dir_all(archive.with_file_name("")).expect("a folder");
    fs::write(&archive, "all that is left of another container").expect("written");
    lab.line("container export db monday");
    assert_eq!(
        fs::read(archive.with_extension("zst.old")).expect("it is kept"),
        b"all that is left of another container"
    );
    trial.tried("Container.Export");

    fs::create_dir(lab.dir.join("other")).expect("a folder");
    lab.line(&format!("storage add other --directory {}/other", lab.dir.display()));
    refused(lab, "container set db --storage other", "its volume is on shared");
    lab.line("container set db --template demo --change-template");
    lab.line("container set db --template shell --change-template");
    trial.tried("Container.Apply");

    refused(lab, "container move db --storage other", "has snapshots");
    lab.line("container remove-snapshot db first");
    lab.line("container move db --storage other");
    trial.file = lab.dir.join("other/containers").join(&trial.id).join("file");
    trial.tried("Container.MoveToStorage");
}

/// Returns the answer to one item of `Submit`, which only gRPC has.
fn submit(lab: &Lab, change: Change) -> String {
    let call = async move {
        let channel = tonic::transport::Endpoint::from_shared(format!("http://{MEMBER}")).expect("an address");
        let items = tokio_stream::iter([v1::SubmitRequest { change: Some(change) }]);
        let answers = ContainerServiceClient::new(channel.connect_lazy()).submit(items).await;
        format!("{:?}", answers.expect("a stream").into_inner().message().await)
    };
    outside(lab, || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(call)
    })
}
