//! Clusters made from containers, as docs/guides/storage/shared-disks.md describes them: PostgreSQL with a standby, and Pacemaker. Their
//! template is made from Debian's packages, and kept in QUORATE_ROOTS or the target folder.

use std::collections::BTreeSet;
use std::time::Instant;

use super::*;
use tests::processes::until;

#[track_caller]
fn run(command: &mut Command) {
    let done = command.output().expect("it starts");
    assert!(done.status.success(), "{command:?}: {}", String::from_utf8_lossy(&done.stderr));
}

/// Runs `story` in a lab with the template `pg` and the network `lan`.
fn with_debian(test: &str, story: impl FnOnce(&Lab)) {
    if namespaces::lacks().is_some() || !namespaces::tool("mmdebstrap") {
        return not_run(test, "it needs the lab and mmdebstrap");
    }
    let root = tests::vm_lab::roots::clusters();
    tell(test, |lab| {
        let (tree, ours) =
            (lab.dir.join("shared/templates/pg"), Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/disks"));
        run(Command::new("cp").arg("-a").arg(&root).arg(&tree));
        let agents = "usr/lib/ocf/resource.d/quorate";
        for (file, folder) in [("pg-up", "usr/local/sbin"), ("pg-ok", "usr/local/sbin"), ("shared-disk", agents)] {
            run(Command::new("install").arg("-D").arg(ours.join(file)).arg(tree.join(folder).join(file)));
        }
        lab.line("template register pg --path templates/pg");
        lab.add_networks();
        story(lab);
    });
}

#[track_caller]
fn script(lab: &Lab, container: &str, script: &str) -> String {
    lab.inside(container, &["bash", "-ec", script]).unwrap_or_else(|said| panic!("{container}: {script}: {said}"))
}

fn holder(lab: &Lab, disk: &str) -> String {
    until("a member holds it", || {
        let disk = lab.disk(disk);
        disk["holder"].as_str().filter(|_| disk["state"] == "DISK_STATE_HELD").map(str::to_owned)
    })
}

fn node_of(lab: &Lab, container: &str) -> String {
    lab.containers(&[container.to_owned()]).remove(0).node
}

/// Inserts rows through the service, and notes each one that the server has acknowledged.
const CLIENT: &str = "export PGPASSWORD=secret PGCONNECT_TIMEOUT=2
    while :; do
        yes 'insert into rows values (default) returning id; select from pg_sleep(0.005) where false;' |
            psql -qtA -v ON_ERROR_STOP=1 'host=10.78.0.80 user=app dbname=postgres tcp_user_timeout=1500 keepalives_idle=1 keepalives_interval=1' >>/data/acknowledged
        sleep 0.2
    done";

#[test]
#[ignore = "tests/group lab-long"]
fn postgresql_loses_no_acknowledged_row_over_ten_power_cuts() {
    with_debian("clusters::postgresql_loses_no_acknowledged_row_over_ten_power_cuts", |lab| {
        // Node after node is lost soon after a member has started there, and that is not the fault of the member.
        lab.line("cluster settings --carrier-guard off");
        lab.line("disk add pg --storage shared --size 20GiB");
        lab.line("service add db --address lan=10.78.0.80 --port 5432");
        let owners = "--possible-owner node-1 --possible-owner node-2 --possible-owner node-3 --possible-owner node-4";
        for name in ["pg-1", "pg-2"] {
            let line = format!(
                "container run {name} --template pg --memory 1GiB --cpu 500m --network lan --service db {owners} \
                 --shared-disk pg=/var/lib/postgresql --disk-up pg=/usr/local/sbin/pg-up --probe exec:/usr/local/sbin/pg-ok"
            );
            let down = ["--disk-down", "pg=systemctl stop postgresql@15-main"];
            lab.ctl(&line.split(' ').chain(down).collect::<Vec<_>>());
        }
        let sql = |query: &str| {
            script(lab, &holder(lab, "pg"), &format!("cd /; runuser -u postgres -- psql -qtAc \"{query}\""))
        };
        sql("create role app superuser login password 'secret'; create table rows (id uuid default gen_random_uuid())");
        let client = "container run client --template pg --memory 64MiB --cpu 200m --network lan --possible-owner node-5 -- bash -c";
        lab.ctl(&client.split(' ').chain([CLIENT]).collect::<Vec<_>>());
        let file = lab.dir.join(format!("shared/containers/{}/acknowledged", lab.containers(&["client".into()])[0].id));
        let acknowledged = || std::fs::read_to_string(&file).unwrap_or_default();
        let await_rows = || {
            let before = acknowledged().len();
            until_so("rows are acknowledged", || acknowledged().len() > before + 400);
        };

        let other = |one: &str| if one == "pg-1" { "pg-2" } else { "pg-1" };
        await_rows();
        lab.await_standby("pg", other(&holder(lab, "pg")));
        let began = Instant::now();
        lab.line("disk move pg");
        await_rows();
        println!("PostgreSQL answers {:.1?} after `disk move` began", began.elapsed());

        let (mut mounted, mut answers) = (Vec::new(), Vec::new());
        for _ in 0..10 {
            let old = holder(lab, "pg");
            lab.await_standby("pg", other(&old));
            await_rows();
            let (node, cut) = (node_of(lab, &old), now_ns());
            lab.cut_power_of_holder(&node, "/var/lib/postgresql");
            let is_mounted = |it: &Value| {
                it["container"] == other(&old)
                    && it["text"]
                        .as_str()
                        .is_some_and(|text| text.starts_with("is starting") || text.starts_with("holds"))
            };
            until_so("the standby has the disk", || {
                lab.disk("pg")["members"].as_array().is_some_and(|all| all.iter().any(is_mounted))
            });
            mounted.push(now_ns() - cut);
            await_rows();
            answers.push(now_ns() - cut);
            lab.dev("power-on", &[&node]);
            lab.await_health(&node, "UP");
        }
        lab.line("container stop client --wait");
        let (acknowledged, stored) = (acknowledged(), sql("select id from rows"));
        let stored: BTreeSet<&str> = stored.lines().collect();
        let rows: Vec<&str> = acknowledged.lines().filter(|line| line.len() == 36).collect();
        let lost = rows.iter().filter(|row| !stored.contains(*row)).count();
        println!("10 power cuts: {lost} of {} acknowledged rows lost", rows.len());
        println!("disk on the standby {}; rows acknowledged again {}", figures(mounted), figures(answers));
        assert_eq!(lost, 0, "acknowledged and not there");
        assert!(rows.len() >= 200);
    });
}

const COROSYNC: &str = "totem {
    version: 2
    cluster_name: pair
    crypto_cipher: none
    crypto_hash: none
}
system {
    allow_knet_handle_fallback: yes
}
quorum {
    provider: corosync_votequorum
    two_node: 1
}
nodelist {
    node {
        name: one
        nodeid: 1
        ring0_addr: 10.78.0.91
    }
    node {
        name: two
        nodeid: 2
        ring0_addr: 10.78.0.92
    }
}";
/// Writes the number of its reservation to the disk, ten times a second. On a node with cgroup v1, Debian's systemd is
/// not told when the last child of a service ends, and would wait for it longer than Pacemaker does.
const WRITER: &str = "[Service]
KillMode=process
ExecStart=/bin/bash -c 'read _ number </run/quorate/disks/data/state; while sleep 0.1; do echo $$number >>/srv/log; sync /srv/log /srv; done'";
const RESOURCES: &str = r#"<group id="both">
  <primitive id="disk" class="ocf" provider="quorate" type="shared-disk">
    <instance_attributes id="disk-of"><nvpair id="disk-name" name="disk" value="data"/></instance_attributes>
    <operations>
      <op id="disk-start" name="start" interval="0" timeout="120s"/>
      <op id="disk-stop" name="stop" interval="0" timeout="120s"/>
      <op id="disk-monitor" name="monitor" interval="5s"/>
    </operations>
  </primitive>
  <primitive id="writer" class="systemd" type="writer"/>
</group>"#;

/// Prints the state and the log of Pacemaker in both members if the story fails.
struct LogOnFailure<'a>(&'a Lab);

impl Drop for LogOnFailure<'_> {
    fn drop(&mut self) {
        for member in ["one", "two"].into_iter().filter(|_| std::thread::panicking()) {
            let show = "crm_mon -1rfj; journalctl --no-pager -n 80 -u pacemaker -u writer";
            println!("{member}:\n{}", self.0.inside(member, &["sh", "-c", show]).unwrap_or_else(|error| error));
        }
    }
}

#[test]
#[ignore = "tests/group lab-long"]
fn pacemaker_takes_the_reservation_as_its_fence() {
    with_debian("clusters::pacemaker_takes_the_reservation_as_its_fence", |lab| {
        let _log = LogOnFailure(lab);
        lab.line("disk add data --storage shared --size 64MiB");
        // With priority 0 a member stays down after the loss of its node, so that the other one must take over.
        for (name, address) in [("one", 91), ("two", 92)] {
            lab.line(&format!(
                "container run {name} --template pg --memory 512MiB --cpu 1 --network lan=10.78.0.{address} --priority 0 \
                 --shared-disk data=/srv,claim=asked"
            ));
            let files = format!(
                "cat >/etc/corosync/corosync.conf <<'END'\n{COROSYNC}\nEND\ncat >/etc/systemd/system/writer.service <<'END'\n{WRITER}\nEND"
            );
            script(lab, name, &files);
            until_so("it has booted", || {
                lab.inside(name, &["systemctl", "is-active", "dbus"]).is_ok()
                    || lab.inside(name, &["systemctl", "is-active", "multi-user.target"]).is_ok()
            });
            script(lab, name, "systemctl daemon-reload; systemctl enable --now corosync pacemaker");
        }
        let are_online = |from: &str| {
            let said = || lab.inside(from, &["crm_mon", "-1"]).unwrap_or_default();
            until_so("both are online", || said().contains("Online: [ one two ]"));
        };
        are_online("one");
        script(
            lab,
            "one",
            "crm_attribute -n stonith-enabled -v false; crm_attribute -t rsc_defaults -n resource-stickiness -v 100",
        );
        lab.inside("one", &["cibadmin", "--create", "--scope", "resources", "--xml-text", RESOURCES])
            .expect("configured");
        let writes = |member: &str| {
            lab.await_holder("data", member);
            let last = "read _ number </run/quorate/disks/data/state; [ \"$(tail -1 /srv/log)\" = $number ]";
            until_so("its program writes", || lab.inside(member, &["bash", "-c", last]).is_ok());
        };
        let epoch = |member: &str| lab.inside(member, &["printenv", "QUORATE_EPOCH"]).unwrap_or_default();
        let first = holder(lab, "data");
        let (first, second) = if first == "one" { ("one", "two") } else { ("two", "one") };
        writes(first);

        // Pacemaker moves it, and nobody is killed.
        script(
            lab,
            first,
            &format!("crm_resource --wait --timeout 20s || true; crm_resource --move --resource both --node {second}"),
        );
        writes(second);
        script(lab, first, "crm_resource --clear --resource both");
        assert_eq!([epoch(first), epoch(second)], ["1\n", "1\n"]);

        // The two do not hear each other, and each has a quorum. The holder is killed, and waits for the other afterwards.
        let deaf = "nft 'add table inet deaf; add chain inet deaf in { type filter hook input priority 0; policy drop; }; \
                    add rule inet deaf in iif lo accept; add chain inet deaf out { type filter hook output priority 0; policy drop; }; \
                    add rule inet deaf out oif lo accept'";
        script(lab, first, deaf);
        writes(first);
        until_so("the holder was killed and is back", || epoch(second) == "2\n");
        until_so("it waits", || {
            lab.inside(second, &["crm_mon", "-1"]).is_ok_and(|said| said.contains("WITHOUT quorum"))
        });
        script(lab, first, "nft delete table inet deaf");
        are_online(first);
        assert_eq!(epoch(first), "1\n");

        let last = holder(lab, "data");
        let survivor = if last == first { second } else { first };
        let cut = Instant::now();
        lab.cut_power_of_holder(&node_of(lab, &last), "/srv");
        writes(survivor);
        println!("Pacemaker runs its resources again {:.1?} after a power loss", cut.elapsed());
        let numbers: Vec<u64> =
            script(lab, survivor, "uniq /srv/log").lines().filter_map(|line| line.parse().ok()).collect();
        assert_eq!(numbers, [1, 2, 3, 4], "one wrote after the other");
    });
}
