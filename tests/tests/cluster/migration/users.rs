//! A migration copies the ACL users of its source, or says why it cannot.

use holdfast_tests::cluster::Cluster;
use holdfast_tests::feeds;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::TIME_LIMIT;

use super::cut_over::{redis, spawn};

#[test]
fn users_arrive_on_every_node_but_none_replaces_another_or_opens_the_cluster() {
    let Some(old) = redis() else { return };
    let mut cluster = Cluster::new(2, &[]);
    let theirs = &mut old.client();
    feeds::run(theirs, "ACL SETUSER app on >app-sesame ~app:* &news +get +set (%R~shared:* +get)");
    feeds::run(theirs, "ACL SETUSER open on nopass ~* +@all;ACL SETUSER both on >theirs +@all");
    feeds::run(
        &mut cluster.client(),
        "ACL SETUSER both on >ours +@all;CONFIG SET requirepass sesame",
    );
    let told = |line: &str| {
        let mut process = spawn(line, &[("TARGET_AUTH", "sesame")]);
        assert_eq!(process.wait_exit(TIME_LIMIT), Some(0));
        process.log()
    };
    let checked = told(&format!("--check-migration {}", old.addr()));
    assert!(checked.contains("the ACL user open, because it takes any password"), "{checked}");
    assert!(checked.ends_with("copies these ACL users:\n  app\n  both\n"), "{checked}");
    let moved = told(&format!("--migrate {} {} --cut-over", old.addr(), cluster.nodes[1].addr()));
    assert!(moved.contains("create the ACL user open yourself"), "{moved}");
    assert!(moved.contains("stay as they are: both\n"), "{moved}");
    assert!(moved.contains("the ACL user both has other passwords"), "{moved}");
    for node in &cluster.nodes {
        let client = &mut node.client();
        assert!(client.line("AUTH open any").is_error("WRONGPASS"));
        feeds::run(client, "AUTH both ours;AUTH app app-sesame;SET app:1 v;GET shared:1");
        assert!(client.line("SET shared:1 v").is_error("NOPERM"));
    }
}

#[test]
fn a_single_server_is_told_to_save_its_users_only_once_it_is_no_replica() {
    let Some(old) = redis() else { return };
    let new = Server::start(Kind::Ours, &[]);
    feeds::run(
        &mut old.client(),
        "ACL SETUSER app on >sesame +get;ACL SETUSER open on nopass +get",
    );
    for (options, is_told) in [("", false), (" --cut-over", true)] {
        let mut process = spawn(&format!("--migrate {} {}{options}", old.addr(), new.addr()), &[]);
        assert_eq!(process.wait_exit(TIME_LIMIT), Some(0));
        assert_eq!(process.log().contains("CONFIG REWRITE"), is_told, "{}", process.log());
        assert!(new.client().line("AUTH open any").is_error("WRONGPASS"));
    }
}
