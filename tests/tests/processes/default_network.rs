//! New containers get the default network, unless they name another or none.

use tests::processes::{Cluster, run};

#[test]
fn one_network_is_the_default_until_it_is_unset_or_removed() {
    let cluster = Cluster::start("default-network", 1, "relaxed");
    cluster.furnish();
    let ask = |line: &str| {
        let words = ["--server", &cluster.members[0].api].into_iter().chain(line.split(' '));
        let ended = run("quoratectl", &words.collect::<Vec<_>>(), &[]);
        assert_eq!(ended.code, Some(0), "{line}: {ended:?}");
    };
    let add = |name: &str, n: u8, more: &str| {
        ask(&format!("network add {name} --subnet 10.{n}.0.0/24 --bridge b{n} --pool 10.{n}.0.1-10.{n}.0.9{more}"));
    };
    let network_with = |options: &str| {
        ask(&format!("container create web{options}"));
        let network = cluster.container("web")["spec"]["networks"][0]["network"].as_str().unwrap_or("none").to_owned();
        ask("container delete web");
        network
    };
    add("wan", 1, "");
    assert_eq!(network_with(""), "none");
    add("lan", 2, " --default");
    ask("network set wan --default=False");
    assert_eq!(["", " --network wan", " --no-network"].map(network_with), ["lan", "wan", "none"]);
    ask("network remove lan");
    add("lan", 2, "");
    assert_eq!(network_with(""), "none", "a namesake is another network");
    for (option, expected) in [("--default", "wan"), ("--default=false", "none")] {
        ask(&format!("network set wan {option}"));
        assert_eq!(network_with(""), expected);
    }
}
