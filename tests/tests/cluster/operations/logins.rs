//! What becomes of the logins that a node has accepted while it did not know the users of its cluster.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::feeds::run;
use holdfast_tests::netns::{Link, Net};
use holdfast_tests::skip;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

fn log_in(node: &Node, login: &str) -> Client {
    let mut client = node.client();
    assert!(client.line(&format!("AUTH {login}")).is_ok());
    client
}

#[test]
fn a_join_ends_the_logins_that_the_cluster_refuses_and_no_others() {
    let mut cluster = Cluster::new(1, &[]);
    let mut admin = cluster.client();
    assert!(admin.line("ACL SETUSER default >new >kept").is_ok());
    let node = Node::new(&[]);
    let mut without_password = node.client();
    assert!(without_password.line("ACL SETUSER default >old >kept").is_ok());
    let mut anonymous = Client::connect(node.addr()).unwrap();
    let mut kept = log_in(&node, "kept");
    let [mut operator, mut subscriber, mut writer] = [(); 3].map(|()| log_in(&node, "old"));
    subscriber.line("SUBSCRIBE news");
    let writer = std::thread::spawn(move || {
        while writer.send(&["INCR", "n"]).is_ok()
            && let Received::Reply(reply) = writer.receive(TIME_LIMIT)
        {
            assert!(reply.is_any_error(), "{reply:?}");
        }
    });

    let join = format!("RAFT.CLUSTER JOIN {}\r\nINCR n\r\n", cluster.nodes[0].addr());
    operator.send_raw(join.as_bytes()).unwrap();
    assert_eq!(operator.read().text(), "OK 2");
    writer.join().unwrap();
    for client in [&mut operator, &mut subscriber, &mut without_password] {
        assert!(client.closed_within(TIME_LIMIT));
    }
    assert_eq!(kept.line("INCR n").int(), 1);
    assert!(anonymous.line("AUTH new").is_ok());

    // A later change of the password ends no connection, as in Redis.
    assert!(admin.line("CONFIG SET requirepass newer").is_ok());
    assert_eq!(kept.line("INCR n").int(), 2);
}

#[test]
fn a_node_that_joins_by_itself_ends_them_too() {
    let mut cluster = Cluster::new(1, &[]);
    assert!(cluster.client().line("CONFIG SET requirepass new").is_ok());
    let member = &mut cluster.nodes[0];
    member.signal("STOP");
    let node = Node::new(&["--requirepass", "old", "--raft-join", &member.addr().to_string()]);
    let mut client = log_in(&node, "old");
    member.signal("CONT");
    assert!(client.closed_within(TIME_LIMIT));
}

#[test]
fn a_member_that_has_restarted_without_a_majority_ends_them_once_it_has_one() {
    let mut cluster = Cluster::new(3, &[]);
    cluster.nodes[2].kill();
    assert!(cluster.client().line("CONFIG SET requirepass new").is_ok());
    cluster.nodes[..2].iter().for_each(|node| node.signal("STOP"));
    cluster.nodes[2].start();
    let mut client = cluster.nodes[2].client();
    wait_until("it serves by its own files", || !client.line("ACL WHOAMI").is_any_error());
    cluster.nodes[..2].iter().for_each(|node| node.signal("CONT"));
    assert!(client.closed_within(TIME_LIMIT));
}

#[test]
fn a_login_with_a_password_that_was_removed_during_a_cut_ends_with_the_cut() {
    let mut net = match Net::new(3) {
        Ok(net) => net,
        Err(why) => return skip::unsupported(&format!("faults of links: {why}")),
    };
    // Clients stay connected through an outage.
    let mut cluster = Cluster::at(&net.places(&Place::default()), &["--raft-outage", "error"]);
    for after_leader in [1, 0] {
        run(&mut cluster.client(), "ACL SETUSER bob on >old >kept ~* +@all");
        cluster.catch_up();
        let cut = (cluster.leader() + after_leader) % 3;
        let node = &cluster.nodes[cut];
        let mut earlier = log_in(node, "bob old");
        // The node hears from its cluster once more after that login.
        let logged_in = std::time::Instant::now();
        wait_until("it is an old login", || logged_in.elapsed().as_millis() > 1500);
        net.set_links(|from, to| if from == cut || to == cut { Link::CUT } else { Link::UP });
        let other = &cluster.nodes[(cut + 1) % 3];
        wait_until("the password is removed", || {
            other.client().succeeds("ACL SETUSER bob resetpass >kept")
        });
        let [mut intruder, mut kept] = ["bob old", "bob kept"].map(|login| log_in(node, login));
        net.heal();
        assert!(intruder.closed_within(TIME_LIMIT));
        for client in [&mut earlier, &mut kept] {
            wait_until("it reads", || client.succeeds("GET k"));
        }
    }
}
