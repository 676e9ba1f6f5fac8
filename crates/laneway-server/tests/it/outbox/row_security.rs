//! Policies and triggers that hide rows or keep them.

use laneway_rig::Process;

use super::connections::assert_exits;
use super::postgres::{Session, VERIFIER};
use super::shop::{IS_EMPTY, Shop, insert, numbers};
use super::{get, wait_for_log};
use crate::broker::eventually;
use crate::deployed::{assert_fails, run};

const ENABLE: &str = "ALTER TABLE laneway_outbox ENABLE ROW LEVEL SECURITY";

/// The relay's role does not own the table, and the lane queue `lanes` would show every repeat.
fn open() -> Option<(Shop, Session)> {
    let mut shop = Shop::open()?;
    let session = shop.session();
    session.run(&format!(
        "CREATE ROLE relays; CREATE USER relay PASSWORD '{VERIFIER}' IN ROLE relays;
         GRANT SELECT, UPDATE, DELETE ON laneway_outbox TO relays"
    ));
    shop.database = shop.database.replace("//postgres:", "//relay:");
    shop.call(
        200,
        r#"POST /api/v1/configure {"queue":"lanes","options":{"dedupWindowSeconds":0}}"#,
    );
    Some((shop, session))
}

fn wait_for_failure(relay: &mut Process, cause: &str) {
    let event = wait_for_log(relay, "cannot use the database, retrying");
    assert!(event["error"].as_str().unwrap().contains(cause), "{event}");
    let url = format!("{}/readyz", relay.wait_for_url().unwrap());
    eventually(|| (get(&url).0 == 503).then_some(()));
}

/// Waits until the relay has failed and connected again several times.
fn wait_for_retries(session: &Session) {
    let sessions = "sessions FROM pg_stat_database WHERE datname = 'postgres'";
    let before = session.run(&format!("SELECT {sessions}")).remove(0);
    session.until(&format!("{before} + 3 <= {sessions}"));
}

#[test]
fn a_table_whose_rows_are_all_hidden_or_undeletable_ends_the_start() {
    let Some((shop, session)) = open() else { return };
    session.run(&format!(
        "{ENABLE}; CREATE POLICY others ON laneway_outbox TO postgres USING (true); {}",
        insert(1, 2)
    ));
    assert_exits(&shop, "", "row-level security hides every row");
    assert_fails(run(&mut shop.command("status")), "hides every row");
    session.run("CREATE POLICY reads ON laneway_outbox FOR SELECT USING (true)");
    assert_exits(&shop, "", "row-level security forbids deleting any row");

    session.run("CREATE POLICY relay ON laneway_outbox TO relays USING (true)");
    let relay = shop.relay("");
    session.until(IS_EMPTY);
    assert_eq!(shop.lanes("lanes"), numbers(1, 2));
    assert!(!relay.log.text().contains("row-level"), "{}", relay.log.text());
}

#[test]
fn policies_that_are_added_later_are_reported_and_repeat_nothing() {
    let Some((shop, session)) = open() else { return };
    let mut relay = shop.relay("--listen 127.0.0.1:0");
    session.run(&insert(1, 1));
    session.until(IS_EMPTY);

    session.run(&format!(
        "{ENABLE}; CREATE POLICY tenant ON laneway_outbox USING (key = current_setting('app.key', true)); {}",
        insert(2, 3)
    ));
    wait_for_log(
        &mut relay,
        "row-level security may hide rows, which are then never sent",
    );
    let url = format!("{}/metrics", relay.wait_for_url().unwrap());
    eventually(|| get(&url).1.contains("row_security_filter 1\n").then_some(()));
    assert!(
        run(&mut shop.command("status"))
            .unwrap()
            .contains("may hide rows")
    );

    session.run(
        "CREATE POLICY relay ON laneway_outbox USING (true);
         CREATE POLICY keep ON laneway_outbox AS RESTRICTIVE FOR DELETE USING (body <> '3')",
    );
    wait_for_failure(&mut relay, "keeps the relay from deleting row");
    wait_for_retries(&session);
    session.run("DROP POLICY keep ON laneway_outbox");
    session.until(IS_EMPTY);
    assert_eq!(shop.lanes("lanes"), numbers(1, 3));
    eventually(|| get(&url).1.contains("row_security_filter 0\n").then_some(()));
}

#[test]
fn a_trigger_that_keeps_rows_is_reported_and_repeats_nothing() {
    let Some((shop, session)) = open() else { return };
    session.run(&format!(
        "CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
         CREATE TRIGGER keep BEFORE DELETE ON laneway_outbox FOR EACH ROW EXECUTE FUNCTION keep(); {}",
        insert(1, 2)
    ));
    let mut relay = shop.relay("--listen 127.0.0.1:0");
    wait_for_failure(&mut relay, "keeps the relay from deleting row");
    wait_for_retries(&session);
    drop(relay);

    // A row whose error cannot be set does not undo the deletion of the others.
    session.run(
        "DROP TRIGGER keep ON laneway_outbox;
         CREATE TRIGGER keep BEFORE UPDATE ON laneway_outbox FOR EACH ROW EXECUTE FUNCTION keep();
         INSERT INTO laneway_outbox (kind, queue, body) VALUES ('lane', 'lanes', 'not JSON')",
    );
    let mut relay = shop.relay("--listen 127.0.0.1:0");
    wait_for_failure(&mut relay, "keeps the relay from setting the error of row");
    session.until("count(*) = 1 FROM laneway_outbox");
    assert_eq!(shop.lanes("lanes"), numbers(1, 2));
}
