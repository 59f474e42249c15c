//! Leases with keys in several groups. `b`, `c`, `d` and `a` are in groups 0, 1, 2 and 3.

use holdfast_tests::client::Client;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

use super::{alone, begin, expect, flat, form, form_with_lone_group};

#[test]
fn a_group_that_is_down_stops_only_the_leases_that_have_a_key_there() {
    alone(|| {
        let mut cluster = form_with_lone_group();
        let client = &mut cluster.nodes[1].client();
        let [spared, struck] = [(); 2].map(|()| client.line("LEASE.GRANT 600000").int());
        expect(client, &format!("SET a 1 LEASE {struck};SET c 1 LEASE {spared}"), "OK");
        let ends = |client: &mut Client| {
            ["a", "c"].map(|key| client.line(&format!("PEXPIRETIME {key}")).int())
        };
        let (before, ids) = (ends(client), [struck, struck + 1000, spared]);
        client.send_raw(ids.map(|id| format!("LEASE.RENEW {id}\r\n")).concat().as_bytes()).unwrap();
        assert_eq!(ids.map(|_| flat(&client.read()) == "600000"), [true, false, true]);
        assert!(ends(client).iter().zip(before).all(|(now, before)| *now > before));
        cluster.nodes[2].kill();
        wait_until("its slots fail", || {
            client.line("CLUSTER INFO").text().contains("slots_fail:4096")
        });
        let before = client.line("PEXPIRETIME c").int();
        expect(client, &format!("LEASE.RENEW {spared}"), "600000");
        assert!(client.line("PEXPIRETIME c").int() > before);
        // A lease is no other slot.
        expect(client, "CONFIG SET cross-slot no", "OK");
        expect(client, &format!("EVAL return(redis.call('set','d',1,'lease',{spared})) 1 d"), "OK");
        expect(client, "CONFIG SET cross-slot yes", "OK");
        assert!(flat(&client.line(&format!("LEASE.INFO {spared}"))).ends_with("keys 0 c 0 d"));
        expect(client, &format!("LEASE.REVOKE {spared};EXISTS c d"), "0");
        expect(client, &format!("SET c 1 LEASE {spared}"), "-ERR no such lease");
        assert!(client.line("LEASE.GRANT 1000").int() > struck);
        expect(
            client,
            &format!("CONFIG SET raft-wait-timeout 500;LEASE.RENEW {struck}"),
            "-CLUSTERDOWN",
        );
        expect(client, &format!("LEASE.REVOKE {struck}"), "-CLUSTERDOWN");
        cluster.nodes[2].start();
        cluster.groups();
        expect(
            client,
            &format!("CONFIG SET raft-wait-timeout 5000;MULTI;LEASE.RENEW {struck};GET a;EXEC"),
            "600000 1",
        );
    });
}

#[test]
fn no_reader_sees_half_of_a_revocation() {
    alone(|| {
        let cluster = form(3, 4, &[]);
        let client = &mut cluster.nodes[0].client();
        for _ in 0..60 {
            let lease = client.line("LEASE.GRANT 600000").int();
            expect(client, &format!("SET a 1 LEASE {lease};SET b 1 LEASE {lease}"), "OK");
            let mut revoker = begin(&cluster.nodes[1], &format!("LEASE.REVOKE {lease}"));
            // Group 0 is the first to remove its key.
            let began = std::time::Instant::now();
            while flat(&client.line("GET b")) == "1" {
                assert!(began.elapsed() < holdfast_tests::wait::TIME_LIMIT);
            }
            expect(client, "MGET a b", "nil nil");
            assert_eq!(revoker.read().int(), 1);
        }
        let lease = client.line("LEASE.GRANT 600000").int();
        expect(
            client,
            &format!(
                "SET b 1 LEASE {lease};LOCK.ACQUIRE {{b}}lock me LEASE {lease};EXISTS b {{b}}lock"
            ),
            "2",
        );
        expect(client, &format!("LEASE.REVOKE {lease}"), "1");
        expect(client, "EXISTS b {b}lock", "0");
        expect(client, &format!("LEASE.REVOKE {lease}"), "0");
    });
}

#[test]
fn a_user_revokes_only_leases_whose_keys_it_may_delete() {
    alone(|| {
        let mut ways = vec![
            "LEASE.REVOKE ID",
            "MULTI;LEASE.REVOKE ID;EXEC",
            "EVAL return(redis.call('lease.revoke',ID)) 0",
        ];
        let server = Server::start(Kind::Ours, &[]);
        revoke_as_shop(server.client(), server.client(), &ways);
        ways.push("RAFT.ONCE shopID 1 LEASE.REVOKE ID");
        for groups in [1, 4] {
            let mut cluster = form(3, groups, &[]);
            revoke_as_shop(cluster.nodes[0].client(), cluster.nodes[1].client(), &ways);
            cluster.assert_groups_alike();
        }
    });
}

fn revoke_as_shop(mut admin: Client, mut shop: Client, ways: &[&str]) {
    let (admin, shop) = (&mut admin, &mut shop);
    // Neither the right to read nor the keys of another selector are enough.
    expect(admin, "ACL SETUSER shop on >pw +@all ~shop:* %R~billing:* (+set ~billing:*)", "OK");
    wait_until("the user is there", || shop.line("AUTH shop pw").is_ok());
    for (own, foreign) in [("b", "b"), ("b", "a"), ("a", "b"), ("c", "d")] {
        let (own, foreign) = (format!("shop:{{{own}}}"), format!("billing:{{{foreign}}}"));
        for tie in [format!("SET {foreign} 1"), format!("LOCK.ACQUIRE {foreign} me")] {
            let lease = shop.line("LEASE.GRANT 600000").int();
            expect(shop, &format!("SET {own} 1 LEASE {lease}"), "OK");
            expect(admin, &format!("{tie} LEASE {lease};EXISTS {own} {foreign}"), "2");
            for way in ways {
                let lines = way.replace("ID", &lease.to_string());
                expect(shop, &lines, "-NOPERM No permissions to access a key");
                expect(admin, &format!("EXISTS {own} {foreign}"), "2");
            }
            expect(admin, &format!("LEASE.REVOKE {lease};EXISTS {own} {foreign}"), "0");
        }
        let lease = shop.line("LEASE.GRANT 600000").int();
        expect(shop, &format!("SET {own} 1 LEASE {lease};LEASE.REVOKE {lease}"), "1");
        expect(shop, &format!("EXISTS {own}"), "0");
    }
}
