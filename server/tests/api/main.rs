//! The API with scripted nodes and the memory store, the page that it serves, and the files in `packaging/`.

mod answers;
mod availability;
mod copies;
mod history;
mod import;
mod operations;
mod packaging;
mod page;
mod placement;
mod removals;
mod reports;
mod sidecars;
mod snapshots;

use actix_web::{
    App,
    body::{BoxBody, MessageBody},
    http::{Method, StatusCode, header},
    test,
};
use quorate::{
    Config, Ports, Supervisor,
    rules::{
        health::evidence::{Evidence, Hard},
        settings::Profile,
    },
    store::{NewRepository, Store, StoreOp, memory::MemoryStore},
    telemetry::{
        Meter,
        prometheus::{Prometheus, Registry},
    },
    testing::{cluster, probe::ScriptedTransport, wait},
    transport::Transport,
};
use quorate_server::{Api, Caller, Role};
use serde_json::{Value, json};
use std::{pin::Pin, sync::Arc, time::Duration};

const LIMIT: Duration = Duration::from_secs(20);

struct World {
    store: Arc<MemoryStore>,
    transport: ScriptedTransport,
    supervisor: Supervisor<u64>,
    api: Api<u64>,
}

impl World {
    async fn new() -> World {
        let store = Arc::new(MemoryStore::default());
        World { store: store.clone(), ..World::on(store, "s1").await }
    }

    /// A supervisor with this name on a store that the test keeps for itself.
    async fn on(store: Arc<dyn Store>, name: &str) -> World {
        let transport = ScriptedTransport::default();
        World::over(store, name, transport.clone(), transport).await
    }

    /// The same with a `wrapper` around the scripted nodes.
    async fn over(
        store: Arc<dyn Store>,
        name: &str,
        transport: ScriptedTransport,
        wrapper: impl Transport<Connection = u64>,
    ) -> World {
        let mut config = Config::new(Profile::Lan, "sqlite:unused");
        config.name = Some(name.parse().unwrap());
        config.heartbeat = Duration::from_millis(200);
        config.virtual_storages = cluster::scripted(["g1", "g2", "g3"]);
        let mut registry = Registry::default();
        let meter = Meter::new(Prometheus::register(&mut registry));
        let ports = Ports::new(store, wrapper).metered(meter);
        let supervisor = Supervisor::assemble(config, ports).await.unwrap();
        let api = Api::new(supervisor.clone()).unwrap().with_metrics(Arc::new(registry));
        World { store: Arc::default(), transport, supervisor, api }
    }

    async fn create(&self, path: &str) -> i64 {
        let replicas = ["g1", "g2", "g3"].map(|name| name.parse().unwrap());
        let mut new = NewRepository::new("v".parse().unwrap(), path.parse().unwrap(), replicas.into());
        new.primary = Some("g1".parse().unwrap());
        self.supervisor.repository_create(&new).await.unwrap().repository.0
    }

    fn dies(&self, name: &str) {
        self.transport.node(&format!("tcp://{name}:1")).answers(Evidence::Hard(Hard::Refused));
    }

    async fn send(&self, method: Method, path: &str, body: Option<&Value>) -> (StatusCode, Value) {
        let app = test::init_service(App::new().service(self.api.scope(""))).await;
        let request = test::TestRequest::default().method(method).uri(path);
        let request = if let Some(body) = body { request.set_json(body) } else { request };
        let response = test::call_service(&app, request.to_request()).await;
        let status = response.status();
        let body = test::read_body(response).await;
        (status, serde_json::from_slice(&body).unwrap_or_else(|_| String::from_utf8_lossy(&body).into()))
    }

    async fn get(&self, path: &str) -> Value {
        let (status, answer) = self.send(Method::GET, path, None).await;
        assert_eq!(status, StatusCode::OK, "{path}: {answer}");
        answer
    }

    /// Waits until a path answers what is wanted.
    async fn until(&self, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let last = std::cell::RefCell::new(Value::Null);
        let answered = async || {
            let answer = self.send(Method::GET, path, None).await.1;
            let holds = holds(&answer["data"]);
            *last.borrow_mut() = answer;
            holds
        };
        wait::until_async(path, LIMIT, answered).await;
        last.into_inner()
    }
}

#[actix_web::test]
async fn the_status_says_whether_users_are_affected_and_by_what() {
    let world = World::new().await;
    world.create("a.git").await;
    let well = world.until("/api/v1/status", |status| status["repositories"]["total"] == 1).await;
    assert_eq!((&well["v"], &well["from"], &well["source"]), (&json!(1), &json!("s1"), &json!("memory")));
    assert_eq!(well["data"]["headline"], "1 repository can be written.");
    assert_eq!(well["data"]["level"], "ok");
    world.dies("g1");
    let down = |status: &Value| status["problems"].as_array().is_some_and(|problems| !problems.is_empty());
    world.until("/api/v1/status", down).await;
    let with_reason = |nodes: &Value| nodes[0]["votes"][0]["reason"] == "connection refused";
    let nodes = world.until("/api/v1/nodes", with_reason).await;
    assert_eq!((&nodes["data"][0]["storage"], &nodes["data"][0]["verdict"]), (&json!("g1"), &json!("unhealthy")));
    assert_eq!(world.get("/api/v1/nodes/g1").await["data"].as_array().unwrap().len(), 1);
}

#[actix_web::test]
async fn votes_belong_to_the_verdict() {
    let world = World::new().await;
    world.create("a.git").await;
    world.until("/api/v1/status", |status| status["repositories"]["total"] == 1).await;
    world.dies("g1");
    // The first answer with the new verdict, and votes.
    let is_down = |nodes: &Value| nodes[0]["verdict"] == "unhealthy" && nodes[0]["votes"] != json!([]);
    let nodes = world.until("/api/v1/nodes", is_down).await;
    assert_eq!(nodes["data"][0]["votes"][0]["opinion"], "down", "{nodes}");
}

#[actix_web::test]
async fn without_clients_the_api_reads_no_database() {
    let world = World::new().await;
    world.create("a.git").await;
    world.until("/api/v1/status", |status| status["repositories"]["total"] == 1).await;
    let calls = |op| world.store.activity().get(&op).map_or(0, |activity| activity.calls);
    let beats = |count: u64| {
        let until = calls(StoreOp::SupervisorHeartbeat) + count;
        wait::until("some heartbeats", LIMIT, move || calls(StoreOp::SupervisorHeartbeat) >= until)
    };
    // A read that the last request asked for may still follow. Then there are none for a while.
    let is_quiet = async || {
        let counted = calls(StoreOp::RepositoryStates);
        beats(10).await;
        calls(StoreOp::RepositoryStates) == counted
    };
    wait::until_async("no repositories are counted during ten heartbeats", LIMIT, is_quiet).await;
}

#[actix_web::test]
async fn a_write_counts_only_for_applications() {
    let world = World::new().await;
    world.create("a.git").await;
    let wanted = json!({"path": "a.git"});
    let (status, refused) = world.send(Method::POST, "/api/v1/lookup", Some(&wanted)).await;
    assert_eq!(status, StatusCode::FORBIDDEN, "it may elect a primary: {refused}");
    let found = world.get("/api/v1/primary?path=a.git").await;
    let written = json!({"primary": found["data"], "acknowledged": ["g1", "g2"]});
    let (status, refused) = world.send(Method::POST, "/api/v1/acknowledge", Some(&written)).await;
    assert_eq!(status, StatusCode::FORBIDDEN, "{refused}");
    let access = Arc::new(|_: &_| Some(Caller { name: "app".to_owned(), role: Role::Application }));
    let world = World { api: world.api.clone().with_access(access), ..world };
    let (status, found) = world.send(Method::POST, "/api/v1/lookup", Some(&wanted)).await;
    assert_eq!((status, &found["data"]["storage"]), (StatusCode::OK, &json!("g1")), "{found}");
    let mut foreign = written.clone();
    foreign["primary"]["cluster"] = json!("another");
    assert_eq!(world.send(Method::POST, "/api/v1/acknowledge", Some(&foreign)).await.0, StatusCode::CONFLICT);
    let (status, done) = world.send(Method::POST, "/api/v1/acknowledge", Some(&written)).await;
    assert_eq!((status, &done["data"]["generation"]), (StatusCode::OK, &json!(1)), "{done}");
    let mut stale = written.clone();
    stale["primary"]["epoch"] = json!("1.999");
    assert_eq!(world.send(Method::POST, "/api/v1/acknowledge", Some(&stale)).await.0, StatusCode::CONFLICT);
    let explained = world.get("/api/v1/explain?path=a.git").await;
    assert_eq!(explained["data"]["replicas"][2]["refusal"], "1 write behind", "{explained}");
}

#[actix_web::test]
async fn a_repository_without_a_candidate_is_explained() {
    let world = World::new().await;
    world.create("a.git").await;
    for name in ["g1", "g2", "g3"] {
        world.dies(name);
    }
    let is_explained = |data: &Value| data["writable"] == false && data["fixes"].to_string().contains("Start g1");
    world.until("/api/v1/explain?path=a.git", is_explained).await;
    let lost = world.until("/api/v1/repositories?state=unavailable", |page| page["repositories"][0]["path"] == "a.git");
    lost.await;
    let (status, refused) = world.send(Method::GET, "/api/v1/primary?path=a.git", None).await;
    assert_eq!((status, &refused["retryable"]), (StatusCode::SERVICE_UNAVAILABLE, &json!(true)), "{refused}");
}

#[actix_web::test]
async fn a_list_goes_on_after_the_last_repository() {
    let world = World::new().await;
    for path in ["a.git", "b.git", "c.git"] {
        world.create(path).await;
    }
    let first = world.get("/api/v1/repositories?limit=2").await;
    assert_eq!(first["data"]["repositories"].as_array().unwrap().len(), 2);
    let second = world.get(&format!("/api/v1/repositories?limit=2&after={}", first["data"]["next"])).await;
    assert_eq!(second["data"]["repositories"][0]["path"], "c.git");
    assert_eq!(second["data"]["next"], Value::Null);
    let (status, refused) = world.send(Method::GET, "/api/v1/repositories?limit=0", None).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert!(refused["error"].as_str().unwrap().contains("1 to 1000"), "{refused}");
}

#[actix_web::test]
async fn a_forecast_counts_what_would_move() {
    let world = World::new().await;
    world.create("a.git").await;
    let forecast = world.until("/api/v1/what-if?node=g1", |data| data[0]["primaries"] == 1).await;
    assert_eq!(forecast["data"][0]["unavailable"], 0, "{forecast}");
    assert_eq!(world.send(Method::GET, "/api/v1/what-if?node=g9", None).await.0, StatusCode::NOT_FOUND);
}

#[actix_web::test]
async fn wrong_requests_get_an_error_that_says_what_is_allowed() {
    let world = World::new().await;
    for (method, path, body, status, word) in [
        (Method::GET, "/api/v1/primary", None, StatusCode::BAD_REQUEST, "`path` or `id`"),
        (Method::GET, "/api/v1/primary?path=a.git&virtual_storage=w", None, StatusCode::NOT_FOUND, "must be v"),
        (Method::GET, "/api/v1/explain?path=a.git&nonsense=1", None, StatusCode::BAD_REQUEST, "nonsense"),
        (Method::GET, "/api/v1/explain?path=unknown.git", None, StatusCode::NOT_FOUND, "not found"),
        (Method::POST, "/api/v1/lookup", Some(json!({"path": 7})), StatusCode::BAD_REQUEST, "string"),
        (
            Method::POST,
            "/api/v1/lookup",
            Some(json!({"path": "a".repeat(70_000)})),
            StatusCode::PAYLOAD_TOO_LARGE,
            "65536",
        ),
        (Method::GET, "/api/v1/nonsense", None, StatusCode::NOT_FOUND, "openapi.json"),
        (Method::DELETE, "/api/v1/status", None, StatusCode::METHOD_NOT_ALLOWED, "DELETE"),
    ] {
        let (found, answer) = world.send(method, path, body.as_ref()).await;
        assert_eq!(found, status, "{path}: {answer}");
        assert!(answer["error"].as_str().is_some_and(|error| error.contains(word)), "{path}: {answer}");
    }
}

#[actix_web::test]
async fn every_described_route_is_served() {
    let world = World::new().await;
    world.create("a.git").await;
    let description = world.get("/api/v1/openapi.json").await;
    for (path, methods) in description["paths"].as_object().unwrap() {
        if methods["get"].is_null() || ["/events", "/changes"].iter().any(|end| path.ends_with(end)) {
            continue;
        }
        let path = format!("{}?path=a.git", path.replace("{storage}", "g1"));
        let (_, answer) = world.send(Method::GET, &path, None).await;
        assert!(!answer.to_string().contains("there is no such path"), "{path}: {answer}");
    }
}

#[actix_web::test]
async fn probes_read_memory_and_need_no_credentials() {
    let world = World::new().await;
    let world = World { api: world.api.clone().with_access(Arc::new(|_: &_| None)), ..world };
    assert_eq!(world.send(Method::GET, "/api/v1/status", None).await.0, StatusCode::UNAUTHORIZED);
    assert_eq!(world.get("/livez").await, "ok");
    wait::until_async("it is ready", LIMIT, async || {
        world.send(Method::GET, "/readyz", None).await.0 == StatusCode::OK
    })
    .await;
    assert_eq!(world.get("/nodes/g2/health").await, "up");
    assert_eq!(world.send(Method::GET, "/nodes/g9/health", None).await.0, StatusCode::NOT_FOUND);
    assert!(world.get("/metrics").await.as_str().unwrap().contains("quorate_node_verdict"));
    world.dies("g2");
    let is_down = async || world.send(Method::GET, "/nodes/g2/health", None).await.0 == StatusCode::SERVICE_UNAVAILABLE;
    wait::until_async("g2 is down", LIMIT, is_down).await;
    world.supervisor.stop().await;
    assert_eq!(world.send(Method::GET, "/readyz", None).await, (StatusCode::SERVICE_UNAVAILABLE, "stopping".into()));
}

/// A stream of server-sent events.
struct Events(BoxBody);

impl Events {
    async fn open(world: &World, path: &str) -> Events {
        let app = test::init_service(App::new().service(world.api.scope(""))).await;
        let response = test::call_service(&app, test::TestRequest::get().uri(path).to_request()).await;
        assert_eq!(response.headers().get(header::CONTENT_TYPE).unwrap(), "text/event-stream");
        Events(response.into_body().boxed())
    }

    /// The data of the next event; null for a line that only says that the stream lives.
    async fn next(&mut self) -> Value {
        let mut event = Vec::new();
        while !event.ends_with(b"\n\n") {
            let part = std::future::poll_fn(|context| Pin::new(&mut self.0).poll_next(context));
            event.extend(wait::within("an event", LIMIT, part).await.unwrap().ok().unwrap());
        }
        let text = String::from_utf8(event).unwrap();
        let data = text.lines().find_map(|line| line.strip_prefix("data: ").map(str::to_owned));
        data.map_or(Value::Null, |data| serde_json::from_str(&data).unwrap())
    }
}

#[actix_web::test]
async fn changes_of_nodes_and_primaries_are_small_events() {
    let world = World::new().await;
    let id = world.create("a.git").await;
    let mut events = Events::open(&world, "/api/v1/changes").await;
    for name in ["g1", "g2", "g3"] {
        let node = json!({"what": "node", "virtual_storage": "v", "storage": name, "verdict": "healthy"});
        assert_eq!(events.next().await, node);
    }
    world.dies("g1");
    let mut until = async |holds: fn(&Value) -> bool| loop {
        let event = events.next().await;
        if holds(&event) {
            return event;
        }
    };
    let down = until(|event| event["what"] == "node").await;
    assert_eq!((&down["storage"], &down["verdict"]), (&json!("g1"), &json!("unhealthy")));
    let (status, replica) = world.send(Method::POST, "/api/v1/replica", Some(&json!({"path": "a.git"}))).await;
    assert_eq!(status, StatusCode::FORBIDDEN, "{replica}");
    let viewer = world.api.clone();
    let application = |_: &_| Some(Caller { name: "app".to_owned(), role: Role::Application });
    let world = World { api: viewer.with_access(Arc::new(application)), ..world };
    let (_, replica) = world.send(Method::POST, "/api/v1/replica", Some(&json!({"path": "a.git"}))).await;
    let (replica, primary) = (&replica["data"], &replica["data"]["primary"]);
    assert!(["g2", "g3"].contains(&replica["storage"].as_str().unwrap()), "{replica}");
    assert_eq!(replica["address"], format!("tcp://{}:1", replica["storage"].as_str().unwrap()));
    let moved = until(|event| event["what"] == "primary" && event["storage"] != "g1").await;
    assert_eq!((&moved["repository"], &moved["path"]), (&json!(id), &json!("a.git")));
    assert_eq!((&moved["storage"], &moved["epoch"]), (&primary["storage"], &primary["epoch"]));
}

#[actix_web::test]
async fn the_stream_begins_with_the_current_state_and_reports_a_failure() {
    let world = World::new().await;
    let mut events = Events::open(&world, "/api/v1/events").await;
    let mut next = async || events.next().await;
    while next().await["data"]["status"]["nodes_healthy"] != 3 {}
    world.dies("g3");
    while next().await["data"]["nodes"][0]["verdict"] != "unhealthy" {}
}

#[actix_web::test]
async fn the_page_runs_only_its_own_script() {
    let world = World::new().await;
    let app = test::init_service(App::new().service(world.api.scope("/quorate"))).await;
    let redirected = test::call_service(&app, test::TestRequest::get().uri("/quorate").to_request()).await;
    assert_eq!(
        redirected.headers().get(header::LOCATION).unwrap(),
        "quorate/",
        "relative, for a server behind a prefix"
    );
    let mut nonces = Vec::new();
    for _ in 0..2 {
        let response = test::call_service(&app, test::TestRequest::get().uri("/quorate/").to_request()).await;
        let policy = response.headers().get(header::CONTENT_SECURITY_POLICY).unwrap().to_str().unwrap().to_owned();
        let nonce = policy.split("'nonce-").nth(1).unwrap().split('\'').next().unwrap().to_owned();
        let page = String::from_utf8(test::read_body(response).await.to_vec()).unwrap();
        assert!(page.contains(&format!("<script nonce=\"{nonce}\"")) && !page.contains("NONCE"));
        nonces.push(nonce);
    }
    assert_ne!(nonces[0], nonces[1]);
}
