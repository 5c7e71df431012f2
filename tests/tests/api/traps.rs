//! Checks the promises of the API to programs: a mask protects the other fields, an answer names its object and its
//! operations, a page fits a standard client, and an endless list is refused before it is decoded.

use tonic::codegen::tokio_stream;

use super::*;

#[test]
fn mask_changes_only_its_fields_also_through_a_follower_and_from_many_callers() {
    let cluster = furnished("masks", 3);
    let follower = &cluster.members[(cluster.leader() + 1) % 3];
    until_so("the level is reached", || follower.get("/v1/cluster").good()["featureLevel"] == proto::FEATURE_LEVEL);
    let mut expected = cluster.container("web")["spec"].clone();
    let changes = [("priority", 7), ("ioWeight", 50), ("pidsMax", 99)];
    std::thread::scope(|scope| {
        for (field, value) in changes {
            let body = json!({ "spec": { field: value }, "updateMask": [field] });
            scope.spawn(move || follower.call("PUT", "/v1/containers/web", &body).good());
            expected[field] = value.into();
        }
    });
    assert_eq!(cluster.container("web")["spec"], expected);

    let wrong = follower.call("PUT", "/v1/containers/web", &json!({ "updateMask": ["priority", "colour"] }));
    assert!(wrong.problem().2 == "update_mask[1]" && wrong.body.contains("colour"), "{wrong:?}");

    let manifest = json!({ "containers": [{ "name": "web", "priority": 8 }] });
    let plan = json!({ "manifest": manifest, "updateMask": ["containers.priority"] });
    let plan = follower.call("POST", "/v1/manifest:plan", &plan).good();
    assert_eq!(plan["changes"][0]["fields"].as_array().map(Vec::len), Some(1), "{plan}");

    follower.order("PUT", "/v1/groups/shop", json!({ "spec": { "possibleOwners": ["node-1"] } }));
    let body = json!({ "spec": { "failover": { "max": 2 } }, "updateMask": ["failover.max"] });
    follower.order("PUT", "/v1/groups/shop", body);
    let group = &cluster.read("/v1/groups/shop")["group"]["spec"];
    assert_eq!((&group["possibleOwners"], &group["failover"]["max"]), (&json!(["node-1"]), &json!(2)));

    let rules = json!([{ "port": 80 }]);
    for (path, key, object) in [
        ("networks/lan", "network", json!({ "subnet": "10.9.0.0/24", "bridge": "none", "pool": "10.9.0.9-10.9.0.19" })),
        ("services/front", "service", json!({ "addresses": [{ "network": "lan" }], "rules": rules })),
        ("disks/data", "disk", json!({ "storage": "shared", "sizeBytes": 1 << 30 })),
        (
            "notificationTargets/hook",
            "target",
            json!({ "channel": { "address": format!("http://{}/", follower.api) } }),
        ),
    ] {
        let path = format!("/v1/{path}");
        follower.order("PUT", &path, json!({ key: object }));
        let mut again = json!({ key: {}, "updateMask": ["name"] });
        if key == "network" {
            again["replace"] = true.into();
        }
        let again = follower.order("PUT", &path, again);
        assert_eq!(again["changed"], false, "{path}");
    }
}

/// A group has no revision that could guard it.
#[test]
fn mask_undoes_no_change_that_is_made_at_the_same_time() {
    let cluster = furnished("mask-race", 1);
    let member = &cluster.members[0];
    until_so("the level is reached", || member.get("/v1/cluster").good()["featureLevel"] == proto::FEATURE_LEVEL);
    let put = |body| member.order("PUT", "/v1/groups/shop", body);
    put(json!({ "spec": {} }));
    for round in 1..=30 {
        std::thread::scope(|scope| {
            scope.spawn(|| put(json!({ "spec": { "failover": { "max": round } }, "updateMask": ["*"] })));
            scope.spawn(|| put(json!({ "spec": { "possibleOwners": ["node-1"] }, "updateMask": ["possibleOwners"] })));
        });
        assert_eq!(cluster.read("/v1/groups/shop")["group"]["spec"]["failover"]["max"], round);
    }
}

#[test]
fn mask_clears_a_field_that_is_not_sent() {
    let cluster = furnished("mask-agent", 1);
    cluster.members[0].order("PUT", "/v1/groups/shop", json!({ "spec": {} }));
    cluster.create("db", json!({ "group": "shop" }));
    let spec = Some(v1::ContainerSpec { name: "db".into(), ..Default::default() });
    let request = v1::ApplyContainerRequest { spec, update_mask: vec!["group".into()], ..Default::default() };
    let reply = block(async { ContainerServiceClient::new(channel(&cluster.members[0])).apply(request).await });
    let spec = reply.expect("applied").into_inner().spec.expect("the definition");
    assert_eq!((spec.group.as_str(), spec.command.len()), ("", 4));
}

#[test]
fn reference_of_an_answer_leads_to_its_object_whatever_others_are_named() {
    let cluster = furnished("references", 1);
    let (member, web) = (&cluster.members[0], cluster.container("web"));
    let id = web["id"].as_str().expect("an id");
    let hint = member.get(&format!("/v1/containers/{id}")).json()["hint"].to_string();
    assert!(hint.contains(&format!("@{id}")), "{hint}");
    let namesake = member.order("POST", "/v1/containers", json!({ "spec": { "name": id, "template": "plain" } }));
    for (answer, name) in [(&web, "web"), (&namesake, id)] {
        assert_eq!(cluster.container(answer["reference"].as_str().expect("a reference"))["spec"]["name"], name);
    }
    assert_eq!(cluster.container(id)["spec"]["name"], id, "names win");
    assert_eq!(cluster.node(cluster.node("node-2")["reference"].as_str().expect("a reference"))["name"], "node-2");
    assert_eq!(cluster.read("/v1/cluster")["members"][0]["reference"], "@m1");
}

#[test]
fn long_work_names_its_operations_also_when_it_is_repeated() {
    let mut cluster = Cluster::start("operation-ids", 1, "relaxed");
    cluster.furnish();
    for node in ["node-1", "node-2"] {
        cluster.join(node).start(&[], &[]);
        cluster.until_up(node);
    }
    cluster.create("web", json!({}));
    cluster.until_runs("web");
    let member = &cluster.members[0];
    let carry_out = |path: &str, mut body: Value| {
        body["requestId"] = request_id().into();
        let first = member.call("POST", path, &body).good();
        let id = first["operations"][0].as_str().unwrap_or_else(|| panic!("{path}: {first}"));
        let ended = until("it ends", || {
            let operation = member.get(&format!("/v1/operations/{id}?waitMs=2000")).good();
            (operation["endedUnixMs"] != "0").then_some(operation)
        });
        assert_eq!(member.call("POST", path, &body).good()["operations"], json!([id]), "{path}");
        ended["kind"].clone()
    };
    assert_eq!(member.order("POST", "/v1/containers/web:annotate", json!({}))["operations"], json!([]));
    assert_eq!(carry_out("/v1/containers/web:move", json!({})), "move");
    let node = cluster.until_runs("web")["assignment"]["node"].take();
    let drain = format!("/v1/nodes/{}:drain", node.as_str().expect("a node"));
    assert_eq!(carry_out(&drain, json!({})), "drain");
    assert_eq!(member.order("POST", &drain, json!({}))["operations"], json!([]), "nothing is left to wait for");
    cluster.until_runs("web");
    assert_eq!(carry_out("/v1/containers/web:takeSnapshot", json!({ "name": "live", "live": true })), "run");
    member.order("POST", "/v1/containers/web:stop", json!({}));
    until_so("it stops", || cluster.container("web")["state"] == "CONTAINER_STATE_STOPPED");
    assert_eq!(carry_out("/v1/containers/web:takeSnapshot", json!({ "name": "cold" })), "job");
    assert_eq!(carry_out("/v1/containers/web:clone", json!({ "name": "copy" })), "job");
}

#[test]
fn pages_of_large_containers_fit_a_standard_client() {
    let cluster = furnished("large-pages", 1);
    let large = json!({ "A": "x".repeat(60_000) });
    for number in 0..40 {
        cluster.create(&format!("large-{number}"), json!({ "environment": large, "annotations": large }));
    }
    let (mut token, mut names) = (String::new(), Vec::new());
    while names.is_empty() || !token.is_empty() {
        let request =
            v1::ListContainersRequest { page: Some(v1::PageRequest { size: 0, token }), ..Default::default() };
        let reply = block(async { ContainerServiceClient::new(channel(&cluster.members[0])).list(request).await });
        let reply = reply.expect("at most 4 MiB").into_inner();
        names.extend(reply.containers.into_iter().map(|it| it.id));
        token = reply.page.unwrap_or_default().next_token;
    }
    assert_eq!((names.len(), BTreeSet::from_iter(&names).len()), (41, 41));
}

#[test]
fn endless_lists_are_refused_before_they_cost_memory() {
    let cluster = furnished("endless", 1);
    let member = &cluster.members[0];
    let peak_mib = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", member.pid())).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a peak");
        line.trim_end_matches("kB").trim().parse::<u64>().expect("a number") >> 10
    };
    let before = peak_mib();
    let empty = vec![json!({}); 100_000];
    let mut fields = Vec::new();
    for (path, body) in [
        ("/v1/containers:batchCreate", json!({ "items": empty })),
        ("/v1/manifest:plan", json!({ "manifest": { "containers": empty } })),
        ("/v1/manifest:read", json!({ "text": format!("containers: [{}]", ["{}"; 10_001].join(",")) })),
        ("/v1/containers/web:annotate", json!({ "remove": vec![[0; 0]; 100_001] })),
    ] {
        fields.push(member.call("POST", path, &body).problem().2);
    }
    block(async {
        let mut client = ContainerServiceClient::new(channel(member));
        let spec = Some(v1::ContainerSpec { networks: vec![Default::default(); 100_000], ..Default::default() });
        let apply = v1::ApplyContainerRequest { spec, ..Default::default() };
        let item = v1::SubmitRequest { change: Some(v1::submit_request::Change::Apply(apply.clone())) };
        let mut results = client.submit(tokio_stream::iter([item])).await.expect("a stream").into_inner();
        for refusal in [results.message().await.err(), client.apply(apply).await.err()] {
            fields.push(refusal.and_then(|it| Problem::from(&it).field).unwrap_or_default().into());
        }
    });
    let grown = peak_mib() - before;
    assert!(grown < 40, "it took {grown} MiB");
    assert_eq!(fields, ["items", "manifest.containers", "text", "remove", "apply.spec.networks", "spec.networks"]);
}
