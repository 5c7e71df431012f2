//! Replaces the programs of an encrypted cluster that a release has set up, with accounts, logins and containers.

use serde_json::{Value, json};
use tests::processes::{Ended, Folder, Machine, Programs, number, until, until_so};

use super::{Release, last};
use crate::encrypted::{Host, good, refused, token_in};

#[test]
fn accounts_and_containers_survive_a_rolling_upgrade() {
    last("upgrades::encrypted::accounts_and_containers_survive_a_rolling_upgrade", |release| {
        // The first release has no encryption.
        if release.programs.run("quoratectl", &["login", "--help"], &[]).code != Some(0) {
            return;
        }
        let folder = Folder::new("upgrade-encrypted");
        let (mut hosts, mut agents) = released_cluster(release, &folder);
        let people = People::create(release, &hosts[0]);
        let join_token = token_in(&hosts[0].root(&["cluster", "join-token"]).out);
        let before = (running(&hosts[0]), root(&hosts[0], "account list")["accounts"].clone());

        let leads = |host: &Host| root(host, "cluster status")["standing"] == "MEMBER_STANDING_LEADER";
        let leader = hosts.iter().position(leads).expect("a leader");
        for at in (0..3).filter(|at| *at != leader).chain([leader]) {
            replace_programs(&mut hosts[at], &mut agents[at]);
            for client in [&release.programs, &Programs::default()] {
                people.have_their_roles(client, &hosts[at]);
            }
            assert_eq!((running(&hosts[at]), root(&hosts[at], "account list")["accounts"].clone()), before);
        }
        let level = || number(&root(&hosts[0], "cluster status")["featureLevel"]);
        until_so("every member reads what is new", || level() == u64::from(proto::FEATURE_LEVEL));
        people.have_their_roles(&release.programs, &hosts[0]);

        let mut fourth = Host::switched_off(folder.path(), 4);
        fourth.start_member(&[]);
        good(&fourth.joins(&join_token, &["--only", "member"]));
        root(&fourth, "account remove viewer");
        refused(&people.ask(&release.programs, &fourth, &people.viewer, "whoami"), 5, "removed");
    });
}

#[track_caller]
fn root(host: &Host, line: &str) -> Value {
    good(&host.root(&["-o", "json"].into_iter().chain(line.split(' ')).collect::<Vec<_>>()))
}

/// Starts three machines, each a member and a node with one container of its own name.
fn released_cluster(release: &Release, folder: &Folder) -> (Vec<Host>, Vec<Machine>) {
    let mut hosts: Vec<Host> = (1..=3).map(|number| Host::switched_off(folder.path(), number)).collect();
    for host in &mut hosts {
        host.member.programs = release.programs.clone();
        host.start_member(&[]);
    }
    let identity = hosts[0].identity();
    let init = ["cluster", "init", "--as", "m1", "--profile", "relaxed", "--identity", &identity, "--no-start"];
    let token = token_in(&hosts[0].root(&init).out);
    hosts[1..].iter().for_each(|host| drop(good(&host.joins(&token, &[]))));
    let agents = hosts.iter().map(Host::agent).collect();
    let share = folder.path().join("share");
    std::fs::create_dir(&share).expect("a share");
    root(&hosts[0], &format!("storage register shared --directory {}", share.display()));
    root(&hosts[0], "template register plain");
    for Host { name, .. } in &hosts {
        until_so("the node is up", || root(&hosts[0], &format!("node show {name}"))["node"]["runtimes"] != json!([]));
        let spec = "--memory 16MiB --cpu 10m -- /bin/sleep 600";
        root(&hosts[0], &format!("container run {name} --possible-owner {name} {spec}"));
    }
    (hosts, agents)
}

fn replace_programs(host: &mut Host, agent: &mut Machine) {
    assert_eq!(host.member.stop(), Some(0), "{}", host.member.log());
    host.member.programs = Programs::default();
    host.start_member(&[]);
    until_so("the loss of a member would be survived", || {
        let quorum = host.root(&["cluster", "quorum", "-o", "json"]);
        serde_json::from_str::<Value>(&quorum.out).is_ok_and(|quorum| quorum["survives"] == 1)
    });
    agent.stop_agent();
    agent.programs = Programs::default();
    agent.start(&[], &[]);
    let inside = ["container", "exec", &host.name, "--", "/bin/echo", "here"];
    until_so("the new agent is in charge", || host.root(&inside).out == "here\n");
}

/// Returns the node, epoch and restarts of each container, once all of them run.
fn running(host: &Host) -> Vec<Value> {
    until("the containers run", || {
        let list = root(host, "container list");
        let all = list["containers"].as_array()?.iter().filter(|it| it["state"] == "CONTAINER_STATE_RUNNING");
        let all = all.map(|it| json!([it["assignment"]["node"], number(&it["assignment"]["epoch"]), it["restarts"]]));
        Some(all.collect::<Vec<_>>()).filter(|all| all.len() == 3)
    })
}

/// Credentials that the release has issued.
struct People {
    /// Home folder of an administrator who has logged in.
    home: String,
    operator: String,
    viewer: String,
    removed: String,
}

impl People {
    fn create(release: &Release, host: &Host) -> People {
        let token = |name: &str, role: &str| {
            root(host, &format!("account create {name} --role {role}"))["token"].as_str().expect("a token").to_owned()
        };
        let people = People {
            home: host.folder.join("laptop").display().to_string(),
            operator: token("operator", "operator"),
            viewer: token("viewer", "viewer"),
            removed: token("former", "admin"),
        };
        root(host, "account remove former");
        good(&people.ask(&release.programs, host, "", &format!("login {}", token("admin", "admin"))));
        people
    }

    /// Runs a command at `host` with `token`, or without one as the administrator.
    fn ask(&self, client: &Programs, host: &Host, token: &str, line: &str) -> Ended {
        let words = ["--server", &host.member.api, "-o", "json"].into_iter().chain(line.split(' '));
        client.run("quoratectl", &words.collect::<Vec<_>>(), &[("HOME", &self.home), ("QUORATE_TOKEN", token)])
    }

    #[track_caller]
    fn have_their_roles(&self, client: &Programs, host: &Host) {
        let ask = |token: &str, line: &str| self.ask(client, host, token, line);
        good(&ask("", "account list"));
        good(&ask(&self.operator, "container annotate m1 seen=yes"));
        refused(&ask(&self.operator, "account list"), 5, "role-too-low");
        assert_eq!(good(&ask(&self.viewer, "container show m1"))["container"]["spec"]["annotations"]["seen"], "yes");
        refused(&ask(&self.viewer, "container stop m1"), 5, "role-too-low");
        refused(&ask(&self.removed, "whoami"), 5, "removed");
    }
}
