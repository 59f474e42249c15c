//! ACL users in a cluster: on every node, and in scripts that every member runs.
#![allow(clippy::unwrap_used)]

use std::fs;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::feeds::run;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::transcript::notation::render_line;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};
use holdfast_tests::wire::Reply;

const ALICE: &str = "ACL SETUSER alice on >pw resetkeys ~app:* resetchannels +@all -flushall";

/// Connects to each node as `alice`. One of them is the leader, the others forward commands.
fn as_alice(cluster: &mut Cluster) -> Vec<Client> {
    let log_in = |mut client: Client| {
        assert!(client.line("AUTH alice pw").is_ok());
        client
    };
    cluster.nodes.iter().map(|node| log_in(node.client())).collect()
}

#[test]
fn a_limited_user_is_limited_on_every_node_and_in_scripts() {
    let mut cluster = Cluster::new(3, &[]);
    for node in &cluster.nodes {
        assert!(node.client().line(ALICE).is_ok());
    }
    for mut c in as_alice(&mut cluster) {
        assert!(c.line("SET app:k v").is_ok());
        assert!(c.line("SET other v").is_error("NOPERM No permissions to access a key"));
        assert!(c.line("FLUSHALL").is_error("NOPERM User alice has no permissions to run"));
        assert_eq!(c.line("ACL WHOAMI").text(), "alice");
        let set = "return redis.call('set', ARGV[1], 'v')";
        assert!(c.cmd(&["EVAL", set, "0", "app:s"]).is_ok());
        let refused = c.cmd(&["EVAL", set, "0", "other"]);
        assert!(refused.is_error("ERR ACL failure in script: No permissions"), "{refused:?}");
        let flush = c.cmd(&["EVAL", "return redis.call('flushall')", "0"]);
        assert!(flush.is_error("ERR ACL failure in script: User alice"), "{flush:?}");
        let ask = "return redis.acl_check_cmd('get', ARGV[1])";
        assert!(c.cmd(&["EVAL", ask, "0", "other"]).is_nil());
        assert_eq!(c.cmd(&["EVAL", ask, "0", "app:k"]).int(), 1);
        let read = "return redis.call('get', ARGV[1])";
        assert!(c.cmd(&["EVAL_RO", read, "0", "other"]).is_error("ERR ACL failure in script"));
        assert_eq!(c.cmd(&["EVAL_RO", read, "0", "app:k"]).text(), "v");
        // The same in a transaction, and with RAFT.ONCE.
        assert!(c.line("MULTI").is_ok());
        assert_eq!(c.cmd(&["EVAL", set, "0", "other"]).text(), "QUEUED");
        match c.line("EXEC") {
            Reply::Array(replies) => assert!(replies[0].is_error("ERR ACL failure in script")),
            other => panic!("{other:?}"),
        }
        let once = c.line("RAFT.ONCE me 1 SET other v");
        assert!(once.is_error("NOPERM No permissions to access a key"), "{once:?}");
        let once = c.cmd(&["RAFT.ONCE", "me", "1", "EVAL", set, "0", "other"]);
        assert!(once.is_error("ERR ACL failure in script"), "{once:?}");
        // The same RAFT.ONCE name under another user is another client, so neither gets the other's
        // reply.
        let mut other = cluster.nodes[0].client();
        assert!(other.line("RAFT.ONCE me 1 SET secret v").is_ok());
        assert!(c.line("RAFT.ONCE me 1 GET app:k").is_error("ERR ACL failure in script"));
    }
    // All members have the same data, whichever node was asked.
    for node in &cluster.nodes {
        assert!(node.client().line("GET other").is_nil());
    }
}

/// The node to which a client is connected checks its permissions, so only that node must know the
/// user.
#[test]
fn a_user_is_judged_where_its_client_is() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    for (at, node) in cluster.nodes.iter().enumerate() {
        if at != leader {
            let mut c = node.client();
            assert!(c.line(ALICE).is_ok());
            assert!(c.line("AUTH alice pw").is_ok());
            assert!(c.line("SET app:k v").is_ok());
            assert_eq!(c.line("GET app:k").text(), "v");
            assert!(c.line("SET other v").is_error("NOPERM"));
        }
    }
}

#[test]
fn lists_of_locks_have_only_the_users_own_keys() {
    let mut cluster = Cluster::new(2, &[]);
    let mut client = cluster.client();
    assert!(client.line(ALICE).is_ok());
    let lease = client.line("LEASE.GRANT 600000").int();
    for key in ["app:mine", "secret:theirs"] {
        assert!(!client.line(&format!("LOCK.ACQUIRE {key} me LEASE {lease}")).is_any_error());
    }
    cluster.catch_up();
    for mut alice in as_alice(&mut cluster) {
        for line in ["LOCK.LIST 0 COUNT 1000".to_owned(), format!("LEASE.INFO {lease}")] {
            let mut replies = vec![alice.line(&line)];
            // With a write, it goes through the log.
            for queued in ["MULTI", "SET app:k v", &line] {
                assert!(!alice.line(queued).is_any_error());
            }
            replies.push(alice.line("EXEC"));
            for shown in replies.iter().map(render_line) {
                assert!(shown.contains("app:mine") && !shown.contains("secret"), "{line}: {shown}");
            }
        }
    }
    assert!(client.line("RAFT.GROUP SPLIT 0").is_ok());
    for mut alice in as_alice(&mut cluster) {
        let (mut cursor, mut shown) = ("0".to_owned(), String::new());
        while shown.is_empty() || cursor != "0" {
            let reply = alice.line(&format!("LOCK.LIST {cursor} COUNT 1000"));
            cursor = reply.elements()[0].text();
            shown += &render_line(&reply);
        }
        assert!(shown.contains("app:mine") && !shown.contains("secret"), "{shown}");
    }
}

#[test]
fn a_revoked_right_works_on_no_node_after_the_reply() {
    let mut cluster = Cluster::new(3, &[]);
    let mut admin = cluster.client();
    assert!(admin.line(ALICE).is_ok());
    let mut clients = as_alice(&mut cluster);
    for _ in 0..25 {
        for (rule, is_refused) in [("-echo", true), ("+echo", false)] {
            assert!(admin.cmd(&["ACL", "SETUSER", "alice", rule]).is_ok());
            clients.iter_mut().for_each(|client| client.send(&["ECHO", "x"]).unwrap());
            assert!(
                clients.iter_mut().all(|client| client.read().is_error("NOPERM") == is_refused),
                "{rule}"
            );
        }
    }
}

#[test]
fn a_transaction_changes_users_and_settings_on_all_members() {
    let mut cluster = Cluster::new(3, &[]);
    // With and without a command on keys, at the leader and at followers.
    for (nth, first) in ["CLIENT SETNAME me", "SET k v", "CLIENT SETNAME me"].iter().enumerate() {
        let client = &mut cluster.nodes[nth].client();
        let mut exec = |lines: &str| {
            for line in format!("MULTI;{lines}").split(';') {
                assert!(!client.line(line).is_any_error(), "{line}");
            }
            client.line("EXEC").elements().to_vec()
        };
        let replies = exec(&format!(
            "{first};ACL SETUSER u{nth} on >secret;ACL SETUSER u{nth} +get ~k;ACL DRYRUN u{nth} GET k;\
             ACL SETUSER gone;ACL DELUSER gone;ACL SETUSER bad nonsense"
        ));
        assert!(replies[..5].iter().all(Reply::is_ok), "{replies:?}");
        assert!(replies[5].int() == 1 && replies[6].is_any_error(), "{replies:?}");
        let replies = exec(&format!(
            "CONFIG SET set-max-intset-entries {nth};CONFIG GET set-max-intset-entries"
        ));
        assert_eq!(replies[1].texts()[1], nth.to_string());
    }
    let client = &mut cluster.client();
    for line in ["WATCH k", "SET k w", "MULTI", "ACL SETUSER aborted"] {
        client.line(line);
    }
    assert_eq!(client.line("EXEC"), Reply::NilArray);
    cluster.settle();
    for node in &cluster.nodes {
        let client = &mut node.client();
        assert_eq!(client.line("ACL USERS").texts(), ["default", "u0", "u1", "u2"]);
        assert_eq!(client.line("CONFIG GET set-max-intset-entries").texts()[1], "2");
        assert!(client.line("AUTH u1 secret").is_ok());
        assert_eq!(client.line("GET k").text(), "w");
    }
}

/// Runs a check with the clients of a single server, of a leader and of a follower.
fn in_every_mode(check: impl Fn(&dyn Fn() -> Client)) {
    let server = Server::start(Kind::Ours, &[]);
    check(&|| server.client());
    for node in &Cluster::new(2, &[]).nodes {
        check(&|| node.client());
    }
}

/// The reply to the last of these lines, as text.
fn last_reply(client: &mut Client, lines: &str) -> String {
    let replies: Vec<Reply> = lines.split(';').map(|line| client.line(line)).collect();
    render_line(replies.last().unwrap())
}

#[test]
fn a_stranger_can_neither_renew_a_lease_nor_tie_a_key_to_it() {
    const DENIED: &str = "NOPERM No permissions to access a key";
    in_every_mode(|connect| {
        let (mut admin, mut billing, mut shop) = (connect(), connect(), connect());
        run(&mut admin, "FLUSHALL;ACL SETUSER billing on >pw +@all ~billing:* ~audit:*");
        run(&mut admin, "ACL SETUSER shop on >pw +@all ~shop:* %R~billing:*");
        run(&mut billing, "AUTH billing pw");
        run(&mut shop, "AUTH shop pw");
        let id = billing.line("LEASE.GRANT 600000").int();

        // This wait begins while the lease has no key.
        let mut waiter = connect();
        run(&mut shop, "LOCK.ACQUIRE shop:taken me 600000");
        run(&mut waiter, "AUTH shop pw");
        let wait = format!("LOCK.ACQUIRE shop:taken other LEASE {id} BLOCK 0\r\n");
        waiter.send_raw(wait.as_bytes()).unwrap();
        wait_until("it waits", || last_reply(&mut shop, "LOCK.INFO shop:taken").contains("other"));
        run(&mut billing, &format!("LOCK.ACQUIRE billing:primary me LEASE {id}"));
        run(&mut shop, "LOCK.RELEASE shop:taken me");
        assert!(waiter.read().is_error(DENIED));

        for command in [
            format!("LEASE.RENEW {id}"),
            format!("SET shop:k v LEASE {id}"),
            format!("LOCK.ACQUIRE shop:k me LEASE {id}"),
            format!("LOCK.ACQUIRE shop:k me LEASE {id} BLOCK 1000"),
            format!("LEASE.REVOKE {id}"),
        ] {
            let script = format!("EVAL return(redis.call(unpack(ARGV))) 0 {command}");
            for lines in [format!("MULTI;SET shop:other v;{command};EXEC"), script, command] {
                let reply = last_reply(&mut shop, &lines);
                assert!(reply.contains(DENIED), "{lines}: {reply}");
            }
        }
        assert_eq!(admin.line("EXISTS shop:k shop:taken").int(), 0);
        run(&mut billing, &format!("SET audit:k v LEASE {id};SET billing:k v LEASE {id}"));
        assert_eq!(billing.line(&format!("LEASE.RENEW {id}")).int(), 600_000);
        assert_eq!(billing.line(&format!("LEASE.REVOKE {id}")).int(), 1);

        // A foreign key between two of its own counts too.
        let id = billing.line("LEASE.GRANT 600000").int();
        for key in ["audit:k", "bank:k", "billing:k"] {
            run(&mut admin, &format!("SET {key} v LEASE {id}"));
        }
        assert!(billing.line(&format!("LEASE.RENEW {id}")).is_error(DENIED));
    });
}

#[test]
fn no_client_uses_up_the_tokens_and_every_granted_token_is_accepted() {
    const END: i64 = 1 << 52;
    let acquire = |client: &mut Client| client.line("LOCK.ACQUIRE k me 600000").elements()[0].int();
    let assert_accepted = |client: &mut Client| {
        run(client, "DEL k");
        let token = acquire(client);
        run(client, &format!("LOCK.CHECK k {token};LOCK.RENEW k me 600000 FENCE {token}"));
        assert_eq!(client.line(&format!("LOCK.RELEASE k me {token}")).int(), 1);
        token
    };
    in_every_mode(|connect| {
        let client = &mut connect();
        let (mut accepted, mut refused) = (acquire(client), END);
        for prefix in ["", "EVAL return(redis.call(unpack(ARGV))) 0 "] {
            let reply = client.line(&format!("{prefix}LOCK.RENEW k me 600000 FENCE {END}"));
            assert!(reply.is_error("ERR token is out of range"), "{reply:?}");
        }
        while refused - accepted > 1 {
            let token = accepted.midpoint(refused);
            match client.line(&format!("LOCK.RENEW k me 600000 FENCE {token}")).is_any_error() {
                true => refused = token,
                false => accepted = token,
            }
        }
        let token = assert_accepted(client);
        assert!(accepted < token && token < END - (1 << 46), "{accepted} {token}");
        // The other servers of a RedLock take it too.
        let other = Server::start(Kind::Ours, &[]);
        acquire(&mut other.client());
        let fence = format!("LOCK.RENEW k me 600000 FENCE {token}");
        wait_until("it is accepted", || !other.client().line(&fence).is_any_error());
    });
    // An earlier release may have left the counter here.
    let server = Server::start(Kind::Ours, &["--lock-token-floor", &END.to_string()]);
    assert!(assert_accepted(&mut server.client()) > END);
}

#[test]
fn acl_load_disconnects_only_whom_it_locks_out() {
    const BEFORE: &str = "user same on >pw +@all\nuser limited on >pw +@all\nuser gone on >pw +@all\n\
        user off on >pw +@all\nuser rotated on >pw +@all\nuser listener on >pw &* +@all\n";
    const AFTER: &str = "user same on >pw +@all\nuser limited on >pw >more +ping\nuser new on >pw\n\
        user off off >pw +@all\nuser rotated on >other +@all\nuser listener on >pw +@all\n";
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users.acl");
    let args = ["--aclfile", path.to_str().unwrap()];
    let check = |mut admin: Client, connect: &dyn Fn() -> Client| {
        let mut clients = ["same", "limited", "gone", "off", "rotated", "listener"].map(|user| {
            let mut client = connect();
            run(&mut client, &format!("AUTH {user} pw"));
            client
        });
        run(&mut clients[5], "SUBSCRIBE news");
        fs::write(&path, AFTER).unwrap();
        run(&mut admin, "ACL LOAD");
        let (kept, ended) = clients.split_at_mut(2);
        kept.iter_mut().for_each(|client| run(client, "PING"));
        assert!(kept[1].line("ECHO x").is_error("NOPERM"));
        assert!(ended.iter_mut().all(|client| client.closed_within(TIME_LIMIT)));
    };
    fs::write(&path, BEFORE).unwrap();
    let (server, cluster) = (Server::start(Kind::Ours, &args), Cluster::new(2, &args));
    check(server.client(), &|| server.client());
    check(cluster.nodes[0].client(), &|| cluster.nodes[1].client());
}
