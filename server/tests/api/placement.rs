//! Who may change nodes and move replicas.

use super::World;
use actix_web::http::StatusCode;
use quorate_server::Role;
use serde_json::json;

#[actix_web::test]
async fn operators_move_replicas_and_only_admins_add_nodes_or_erase() {
    let repository = json!({ "path": "a.git" });
    let operations = [
        (Role::Admin, json!({ "do": "add-node", "node": "g4", "address": "tcp://g4:1" })),
        (Role::Admin, json!({ "do": "remove-node", "node": "g1" })),
        (Role::Admin, json!({ "do": "erase", "repository": repository })),
        (Role::Operator, json!({ "do": "decommission", "node": "g1" })),
        (Role::Operator, json!({ "do": "rebalance" })),
        (Role::Operator, json!({ "do": "move", "repository": repository, "from": "g1", "to": "g2" })),
        (Role::Operator, json!({ "do": "replication-factor", "pattern": "*", "factor": 2 })),
        (Role::Operator, json!({ "do": "cancel-moves" })),
    ];
    for role in [Role::Viewer, Role::Application, Role::Operator, Role::Admin] {
        let world = World::with_role(role).await;
        world.create("a.git").await;
        for (needed, operation) in &operations {
            let request = json!({ "operation": operation, "reason": "a test", "dry_run": role >= *needed });
            let (status, answer) = world.submit("/api/v1/placement", operation["do"].as_str().unwrap(), &request).await;
            let expected: &[_] =
                if role >= *needed { &[StatusCode::OK, StatusCode::CONFLICT] } else { &[StatusCode::FORBIDDEN] };
            assert!(expected.contains(&status), "{role:?}, {operation}: {status} {answer}");
        }
        assert_eq!(world.get("/api/v1/moves").await["data"]["waiting"], 0);
    }
}
