//! What the page is given to show.

use serde_json::{Value, json};

/// Three nodes and three supervisors, all well.
pub fn healthy() -> Value {
    let nodes: Vec<Value> = (1..=3).map(|number| node(&format!("g{number}"))).collect();
    json!({
        "status": {
            "level": "ok", "headline": "All 120,344 repositories are served.", "problems": [],
            "nodes_healthy": 3, "nodes": 3, "supervisors_voting": 3, "supervisors": 3, "failover": true,
            "repositories": {"total": 120_344, "unavailable": 0, "at_risk": 0, "age_ms": 21_000},
        },
        "nodes": nodes,
        "supervisors": [supervisor("s1"), supervisor("s2"), supervisor("s3")],
        "database": {"answers": true, "latency_ms": 2, "error": null, "stale": false},
        "what_if": [failure("g1", 71), failure("g2", 0), failure("g3", 0)],
        "history": [],
    })
}

/// The same after node g1 failed.
pub fn failed_over() -> Value {
    let mut overview = healthy();
    overview["status"]["level"] = json!("critical");
    overview["status"]["headline"] = json!("12 of 120,344 repositories cannot be written. All others are served.");
    overview["status"]["problems"] = json!([
        {
            "level": "critical", "command": "quorate dataloss",
            "text": "12 repositories have their only up-to-date replica on g1.",
        },
        {
            "level": "warning", "command": "quorate node g1",
            "text": "g1 is down for 4m 12s (connection refused; s1 and s3 agree). 40,101 repositories failed over in 6 s.",
        },
        {"level": "warning", "command": null, "text": "s2 withholds its votes."},
    ]);
    overview["status"]["nodes_healthy"] = json!(2);
    overview["status"]["supervisors_voting"] = json!(2);
    overview["status"]["repositories"] =
        json!({"total": 120_344, "unavailable": 12, "at_risk": 40_089, "age_ms": 8000});
    let down = json!({"supervisor": "s1", "opinion": "down", "reason": "connection refused"});
    let also_down = json!({"supervisor": "s3", "opinion": "down", "reason": "connection refused"});
    let silent = json!({"supervisor": "s2", "opinion": "none", "reason": null});
    let node = &mut overview["nodes"][0];
    node["verdict"] = json!("unhealthy");
    node["since_ms"] = json!(252_000);
    node["votes"] = json!([down, silent, also_down]);
    node["probes"] = (0..60).map(|number| number < 48 && number != 20).collect();
    node["primaries"] = json!(12);
    node["penalty_ms"] = json!(185_000);
    overview["nodes"][2]["draining"] = json!(true);
    overview["supervisors"][1]["state"] = json!("recused");
    overview["supervisors"][1]["reason"] = json!("clock_jumped");
    overview["supervisors"][1]["missing_nodes"] = json!(["g3"]);
    let all = json!({"path": null, "repositories": 40_101, "to": null, "why": "unhealthy", "took_ms": 6000});
    let one = json!({"path": "group/project.git", "repositories": 1, "to": "g2", "why": "outdated", "took_ms": 0});
    overview["history"] = json!([change(246_000, "1.88120", &all), change(21_600_000, "1.48019", &one)]);
    overview
}

/// The same while g1 is decommissioned.
pub fn moving() -> Value {
    let load = |name, membership, replicas, bytes: u64| {
        json!({
            "virtual_storage": "default", "storage": name, "zone": null, "membership": membership, "replicas": replicas,
            "primaries": 0, "bytes": bytes, "disk_percent": 70, "deletions": 0,
        })
    };
    let mut overview = healthy();
    overview["placement"] = json!({
        "nodes": [load("g1", "leaving", 8, 4 << 30), load("g2", "active", 4, 1 << 30), load("g3", "active", 0, 0)],
        "moves": [{
            "virtual_storage": "default", "path": "<b>a</b>", "from": "g1", "to": "g3", "reason": "decommission",
            "bytes": 1 << 20, "state": "g3 is down", "stuck": true, "age_ms": 3000,
        }],
    });
    overview
}

/// Calls around the failover of g1, and its rebuild.
pub fn activity() -> Value {
    let sample = |number: u64| {
        let noise = number * number * 7 % 23;
        let (calls, errors, p99) = match number {
            50.. => (6_000, 0, 9_000),
            49 => (4_400, 20, 110_000),
            _ => (6_000, 3 + noise % 3, 12_000),
        };
        json!({"age_ms": number * 5_000, "calls": calls + noise * 20, "errors": errors, "p99_us": p99 + noise * 150})
    };
    let sized = |path, bytes: u64| json!({"virtual_storage": "default", "path": path, "bytes": bytes});
    json!({
        "interval_ms": 5_000,
        "traffic": (0..180).rev().map(sample).collect::<Value>(),
        "rebuilds": [{
            "virtual_storage": "default", "storage": "g1", "leaving": false, "total": 90_000, "left": 67_500,
            "unchanged_ms": 0,
        }],
        "largest": [sized("<img src=x>", 4_000_000_000), sized("tenant-7", 1_000_000_000)],
    })
}

/// Four nodes in three zones, after g1 failed.
pub fn rebuilding() -> Value {
    let mut overview = failed_over();
    overview["nodes"][2] = node("g3");
    overview["nodes"].as_array_mut().unwrap().push(node("g4"));
    overview["status"]["nodes"] = json!(4);
    overview["status"]["nodes_healthy"] = json!(3);
    let nodes =
        [("g1", "rack-a", 67_500), ("g2", "rack-b", 120_344), ("g3", "rack-c", 120_344), ("g4", "rack-a", 52_844)];
    let loads = nodes.map(|(name, zone, replicas): (_, _, u64)| {
        json!({
            "virtual_storage": "default", "storage": name, "zone": zone, "membership": "active", "replicas": replicas,
            "bytes": replicas * 9_000_000, "disk_percent": replicas / 2_000,
        })
    });
    overview["zones"] = json!(loads);
    overview["placement"] = json!({"nodes": loads, "moves": []});
    overview["what_if"] = json!([failure("g2", 40_089), failure("g3", 40_089), failure("g4", 0)]);
    overview["what_if"][0]["moves"][0]["to"] = json!("g4");
    overview["what_if"][1]["moves"][1]["to"] = json!("g4");
    overview
}

/// A healthy node with 40,114 primaries.
pub fn node(name: &str) -> Value {
    let vote = |supervisor| json!({"supervisor": supervisor, "opinion": "up", "reason": null});
    json!({
        "virtual_storage": "default", "storage": name, "address": format!("tls://{name}.storage.example.com:2305"),
        "verdict": "healthy", "since_ms": null, "votes": [vote("s1"), vote("s2"), vote("s3")],
        "probes": vec![true; 60], "primaries": 40_114, "draining": false, "priority": 100, "penalty_ms": 0,
    })
}

/// A repository that is found by its path.
pub fn repository(path: &str) -> Value {
    json!({
        "repository": 7, "path": path, "state": "unavailable", "primary": "g1", "epoch": "1.88", "up_to_date": ["g1"],
        "healthy": [], "outdated": ["g2"],
    })
}

/// Why that repository cannot be written.
pub fn explanation() -> Value {
    json!({
        "headline": "No writes: primary g1 is down, and no other replica can take over.", "writable": false,
        "virtual_storage": "default", "path": "group/project-2.git", "repository": 7, "primary": "g1", "epoch": "1.88",
        "since": null, "fixes": ["Repair g1 and start it again."],
        "replicas": [
            {"storage": "g1", "verdict": "unhealthy", "behind": 0, "refusal": "its node is down"},
            {"storage": "g2", "verdict": "healthy", "behind": 3, "refusal": "it is outdated"},
        ],
    })
}

/// What follows if a node fails.
pub fn failure(name: &str, unavailable: u64) -> Value {
    let moves = json!([{"to": "g2", "repositories": 20_061}, {"to": "g3", "repositories": 20_053}]);
    json!({
        "virtual_storage": "default", "storage": name, "primaries": 40_114, "unavailable": unavailable, "moves": moves,
    })
}

fn supervisor(name: &str) -> Value {
    json!({
        "name": name, "state": "voting", "reason": null, "version": "0.1.0", "heartbeat_ms": 412, "missing_nodes": [],
    })
}

/// A change away from g1.
pub fn change(age: u64, epoch: &str, more: &Value) -> Value {
    let mut change = json!({
        "age_ms": age, "virtual_storage": "default", "from": "g1", "supervisors": ["s1", "s3"], "epoch": epoch,
    });
    change.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    change
}

/// A cluster of many nodes, each with a very long name.
pub fn large(nodes: usize) -> Value {
    let mut overview = failed_over();
    let names: Vec<String> = (0..nodes).map(|number| format!("{}-{number}", "long_name".repeat(25))).collect();
    overview["nodes"] = names.iter().map(|name| node(name)).collect();
    overview["nodes"][0]["verdict"] = json!("unhealthy");
    overview["what_if"] = names.iter().map(|name| failure(name, 1)).collect();
    overview["supervisors"][0]["name"] = json!(names[0]);
    overview["supervisors"][1]["missing_nodes"] = json!(names);
    overview["status"]["headline"] = json!(format!("{} is down.", names[0]));
    overview["status"]["problems"][0]["command"] = json!(format!("quorate node {}", names[0]));
    overview["status"]["problems"][0]["text"] = json!(names[0]);
    overview["database"] = json!({"answers": false, "latency_ms": null, "error": names[0], "stale": false});
    overview["history"][1]["path"] = json!(names[0]);
    overview
}

/// Replaces all names, reasons and errors.
pub fn rename_all(value: &mut Value, name: &str) {
    const OURS: [&str; 7] = ["level", "verdict", "state", "opinion", "missing_nodes", "command", "epoch"];
    match value {
        Value::String(text) => name.clone_into(text),
        Value::Array(items) => items.iter_mut().for_each(|item| rename_all(item, name)),
        Value::Object(fields) => {
            for (_, value) in fields.iter_mut().filter(|(key, _)| !OURS.contains(&key.as_str())) {
                rename_all(value, name);
            }
        }
        _ => {}
    }
}
