//! What the table's row-level security lets the relay see. PostgreSQL applies a policy without any error.

use tokio_postgres::Client;

use crate::error::Error;
use crate::table::Table;

/// The remedy for every problem with a policy.
pub(crate) const ADVICE: &str = "give the relay's role BYPASSRLS, or a policy FOR ALL with USING (true)";

/// Returns whether a policy may hide some rows, which nobody can tell from the rest. Fails if no row can be
/// moved at all.
pub(crate) async fn may_hide_rows(client: &Client, table: &Table) -> Result<bool, Error> {
    let oid = table.oid();
    // A row must pass one permissive policy and all restrictive ones. The role 0 is PUBLIC.
    let query = format!(
        "SELECT row_security_active({oid}),
            count(*) FILTER (WHERE permissive AND selects) > 0,
            count(*) FILTER (WHERE permissive AND deletes) > 0,
            count(*) FILTER (WHERE permissive AND selects AND always) > 0
                AND count(*) FILTER (WHERE NOT permissive AND selects AND NOT always) = 0
        FROM (
            SELECT polpermissive AS permissive, polcmd IN ('*', 'r') AS selects, polcmd IN ('*', 'd') AS deletes,
                pg_get_expr(polqual, polrelid) = 'true' AS always
            FROM pg_policy WHERE polrelid = {oid} AND polqual IS NOT NULL
                AND EXISTS (SELECT FROM unnest(polroles) r WHERE CASE WHEN r = 0 THEN true ELSE pg_has_role(r, 'USAGE') END)
        ) policies"
    );
    let row = client.query_typed_one(&query, &[]).await?;
    let (is_active, may_select, may_delete, sees_all): (bool, bool, bool, bool) =
        (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?, row.try_get(3)?);
    match (is_active, may_select, may_delete) {
        (false, ..) => Ok(false),
        (_, false, _) => Err(Error::RowSecurity("hides every row")),
        (_, _, false) => Err(Error::RowSecurity("forbids deleting any row")),
        _ => Ok(!sees_all),
    }
}
