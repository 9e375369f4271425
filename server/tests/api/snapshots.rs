//! Who may read and replace the data.

use super::World;
use actix_web::http::{Method, StatusCode};
use quorate_server::Role;

#[actix_web::test]
async fn backups_and_restores_need_an_admin_and_sidecars() {
    for (role, expected, why) in
        [(Role::Operator, StatusCode::FORBIDDEN, "needs admin"), (Role::Admin, StatusCode::CONFLICT, "sidecars")]
    {
        let world = World::with_role(role).await;
        world.create("a.git").await;
        for (method, query) in [(Method::GET, "path=a.git"), (Method::PUT, "path=a.git&reason=x")] {
            let (status, answer) = world.send(method, &format!("/api/v1/snapshot?{query}"), None).await;
            assert!(status == expected && answer["error"].as_str().unwrap().contains(why), "{status} {answer}");
        }
    }
}

#[actix_web::test]
async fn the_output_of_programs_needs_an_admin() {
    for (role, expected) in [(Role::Operator, StatusCode::FORBIDDEN), (Role::Admin, StatusCode::CONFLICT)] {
        let world = World::with_role(role).await;
        world.create("a.git").await;
        assert_eq!(world.send(Method::GET, "/api/v1/output?path=a.git", None).await.0, expected);
    }
}
