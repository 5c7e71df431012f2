//! Members that come late, when what their admission says is out of date.

use serde_json::{Value, json};
use tests::processes::{Cluster, Member, http, until_so};

fn admit(by: &Member, newcomer: &Member, learner: bool) -> Value {
    let address = json!({ "api": newcomer.api, "peer": newcomer.peer });
    let body = json!({ "name": newcomer.name, "address": address, "learner": learner });
    by.order("POST", "/v1/cluster/members", body)["admission"].clone()
}

fn enrol(newcomer: &Member, admission: &Value) {
    newcomer.order("POST", "/v1/cluster/members:enrol", json!({ "admission": admission }));
}

/// Returns the names of the voters, as this member knows them.
fn voters(member: &Member) -> Vec<String> {
    let members = member.status().and_then(|status| status["members"].as_array().cloned()).unwrap_or_default();
    let voting = members.iter().filter(|it| it["role"] == "MEMBER_ROLE_VOTER");
    voting.filter_map(|it| it["name"].as_str().map(str::to_owned)).collect()
}

/// A learner follows the log without a vote, so changes of members do not wait for it.
#[test]
#[ignore = "tests/group processes-long"]
fn learner_that_was_away_while_every_member_was_replaced_follows_on() {
    let mut cluster = Cluster::start("learner", 1, "relaxed");
    let mut learner = cluster.spare();
    enrol(&learner, &admit(&cluster.members[0], &learner, true));
    until_so("the learner follows", || learner.revision() >= cluster.members[0].revision());
    learner.stop();
    let heir = cluster.spare();
    enrol(&heir, &admit(&cluster.members[0], &heir, false));
    until_so("the heir votes", || voters(&heir).len() == 2);
    http::call(&cluster.members[0].api, "DELETE", "/v1/cluster/members/m-1", None).expect("answered").good();
    until_so("the heir is alone", || voters(&heir) == [heir.name.clone()]);
    cluster.members[0].kill();
    learner.start(&[]);
    until_so("the learner follows the heir", || {
        voters(&learner) == [heir.name.clone()] && learner.revision() >= heir.revision()
    });
}

#[test]
#[ignore = "tests/group processes-long"]
fn member_comes_in_though_everybody_its_admission_names_is_gone() {
    let mut cluster = Cluster::start("late", 1, "relaxed");
    let (late, heir) = (cluster.spare(), cluster.spare());
    let admission = admit(&cluster.members[0], &late, false);
    enrol(&heir, &admit(&cluster.members[0], &heir, false));
    until_so("the heir votes", || voters(&heir).len() == 2);
    http::call(&cluster.members[0].api, "DELETE", "/v1/cluster/members/m-1", None).expect("answered").good();
    until_so("the heir is alone", || voters(&heir) == [heir.name.clone()]);
    cluster.members[0].kill();
    enrol(&late, &admission);
    until_so("the late one votes", || voters(&late).len() == 2);
}
