//! The live page in headless Chromium, which has to be installed.

mod browser;
mod overview;
mod server;

use base64::prelude::{BASE64_STANDARD, Engine};
use browser::Browser;
use overview::{change, failed_over, healthy, large, moving, node, rebuilding, rename_all};
use serde_json::{Value, json};
use server::Server;

/// Opens the page and waits until it shows the overview.
fn open(overview: &Value) -> (Server, Browser) {
    open_after("", overview)
}

/// A script after which the page's time is the variable `clock`.
const PAUSED_CLOCK: &str = "window.clock = Date.now(); Date.now = () => clock";

/// Like [`open`], and runs a script before those of the page.
fn open_after(script: &str, overview: &Value) -> (Server, Browser) {
    let server = Server::start(overview);
    let mut browser = Browser::open_after(script, server.address());
    browser.until("location.href !== 'about:blank' && document.querySelector('#traffic:not([hidden])')");
    (server, browser)
}

#[test]
fn shows_a_failover_within_a_second_without_a_reload() {
    let (server, mut browser) = open_after(PAUSED_CLOCK, &healthy());
    browser.until("headline.textContent === 'All 120,344 repositories are served.'");
    browser.eval("window.loadedOnce = true");
    // This listener runs right after that of the page, before any timer or request.
    browser.eval("source.addEventListener('overview', () => window.headlineAtEvent = headline.textContent)");
    server.send(&failed_over());
    browser.until("window.headlineAtEvent?.startsWith('12 of 120,344 repositories cannot be written')");
    browser.until("nodes.rows[0].innerText.includes('unhealthy')");
    browser.until("nodes.rows[0].innerText.includes('47 of 60 answered, the last one did not')");
    browser.until("changes.innerText.includes('40,101 repositories moved away from g1')");
    assert_eq!(browser.eval("window.loadedOnce"), true, "the page was loaded again");
    assert!(browser.errors.is_empty(), "{:?}", browser.errors);
}

#[test]
fn shows_what_each_node_holds_and_what_moves() {
    let (server, mut browser) = open(&moving());
    let bars = "[...document.querySelectorAll('#nodes meter')].map((it) => it.value).join()";
    browser.until(&format!("{bars} === '1,0.25,0'"));
    browser.until("nodes.rows[0].innerText.includes('disk 70 % full, leaving')");
    let moves = "document.querySelector('#replica-moves').innerText";
    browser.until(&format!("{moves}.includes('<b>a</b> moves from g1 to g3') && {moves}.includes('g3 is down')"));
    let mut counted = moving();
    counted["placement"]["nodes"].as_array_mut().unwrap().iter_mut().for_each(|node| node["bytes"] = Value::Null);
    counted["placement"]["moves"] = json!([]);
    server.send(&counted);
    browser.until(&format!("{bars} === '1,0.5,0' && placement.innerText.includes('No replica moves.')"));
    assert!(browser.errors.is_empty(), "{:?}", browser.errors);
}

#[test]
fn lists_each_node_once_under_its_zone() {
    let (_server, mut browser) = open(&rebuilding());
    let rows = browser.eval("[...nodes.rows].map((it) => it.cells[0].firstChild.textContent).join()");
    assert_eq!(rows, "Zone rack-a,g1,g4,Zone rack-b,g2,Zone rack-c,g3");
    for text in ["disk 60 % full", "Primary of 40,114", "40,089 repositories could not be written"] {
        browser.until(&format!("nodes.rows[4].innerText.includes('{text}')"));
    }
    browser.until("rebuilds.innerText.includes('Rebuild of g1: 22,500 of 90,000 replicas moved')");
    browser.until("rebuilds.querySelector('progress').value === 0.25");
    browser.until("largest.firstElementChild.textContent === '<img src=x>4.0 GB'");
    assert!(browser.errors.is_empty(), "{:?}", browser.errors);
}

#[test]
fn draws_the_calls_of_fifteen_minutes_and_marks_only_their_failovers() {
    let mut overview = failed_over();
    overview["history"].as_array_mut().unwrap().push(change(9_000, "1.9", &json!({"path": "a", "why": "switchover"})));
    let (_server, mut browser) = open(&overview);
    let current = "[...charts.querySelectorAll('.last')].map((it) => it.textContent).join(' ')";
    assert_eq!(browser.eval(current), "1,200 0.6 12 ms");
    browser.until("[...charts.querySelectorAll('.curve')].every((it) => it.getBBox().width > 850)");
    // One line, 252 of 900 seconds ago.
    browser.until("(({ x, width }) => x > 600 && x <= 648 && !width)(charts.querySelector('.failovers').getBBox())");
    browser.until("legend.textContent.includes('failovers: from g1 4m')");
    assert_eq!(browser.eval("PLANNED"), json!(quorate::rules::election::PLANNED));
    assert_eq!(browser.eval(&format!("activity.at -= 60_000; showActivity(); {current}")), "– – –");
}

/// What the browsers of five years ago did not have.
const OLDER_BROWSER: &str = "
    const missing = [
        [Map, 'groupBy'], [Object, 'groupBy hasOwn'], [Array, 'fromAsync'], [Promise, 'withResolvers try'],
        [Array.prototype, 'at findLast findLastIndex toSorted toReversed toSpliced with'], [String.prototype, 'at'],
        [Set.prototype, 'union intersection difference symmetricDifference isSubsetOf isSupersetOf isDisjointFrom'],
        [Element.prototype, 'ariaLabel checkVisibility setHTMLUnsafe'], [window, 'structuredClone Iterator'],
    ];
    for (const [of, names] of missing) for (const name of names.split(' ')) delete of[name];";

#[test]
fn a_browser_of_five_years_ago_shows_the_same() {
    let server = Server::start(&failed_over());
    let mut browser = Browser::open_after(OLDER_BROWSER, server.address());
    browser.until("location.href !== 'about:blank' && document.querySelector('#rest:not([hidden])')");
    browser.until("nodes.rows[0].innerText.includes('47 of 60 answered, the last one did not')");
    browser.until("problems.querySelector('button').getAttribute('aria-label') === 'Copy quorate dataloss'");
    browser.until("!document.querySelector('#rest').innerText.includes('Nothing changed.')");
    assert!(browser.errors.is_empty(), "{:?}", browser.errors);
    // A browser drops a whole rule if it does not know one of its selectors.
    let page = include_str!("../../../src/page/index.html");
    let selectors = page.split('{').filter_map(|rule| rule.rsplit(['}', ';']).next());
    let shared: Vec<&str> = selectors.filter(|selector| selector.contains(":has(") && selector.contains(',')).collect();
    assert_eq!(shared, Vec::<&str>::new());
}

#[test]
fn says_when_the_stream_is_lost_and_reconnects() {
    let (server, mut browser) = open_after(PAUSED_CLOCK, &healthy());
    browser.until("lost.textContent === ''");
    server.refuse_streams();
    browser.until("lost.getAttribute('role') === 'alert' && lost.textContent.startsWith('Connection lost.')");
    for age in ["1 s ago", "2 s ago"] {
        browser.eval("clock += 1_000");
        browser.until(&format!("document.querySelector('#origin').textContent.endsWith('{age}')"));
    }
    server.accept_streams();
    browser.until("lost.textContent === ''");
    server.send(&failed_over());
    browser.until("headline.textContent.startsWith('12 of')");
}

#[test]
fn counts_a_silent_stream_as_lost() {
    let (_server, mut browser) = open(&healthy());
    // The clock of the computer goes on by 13 seconds, and no event came.
    browser.eval("Date.now = ((now) => () => now() + 13_000)(Date.now)");
    browser.until("lost.textContent.startsWith('Connection lost.')");
    browser.until("lost.textContent === ''");
}

#[test]
fn never_scrolls_horizontally_on_a_phone() {
    let (server, mut browser) = open(&failed_over());
    browser.size(360, 740);
    for (overview, shown) in [
        (failed_over(), "nodes.rows.length === 3"),
        (moving(), "!placement.hidden"),
        (rebuilding(), "nodes.rows.length === 7"),
        (large(30), "nodes.rows.length === 30"),
        (large(31), "grid.children.length === 31"),
    ] {
        server.send(&overview);
        browser.until(shown);
        browser.eval("document.querySelectorAll('details').forEach((it) => it.open = true)");
        let wide = browser.eval(
            "[...document.querySelectorAll('body *')]
                .filter((it) => it.checkVisibility() && it.getBoundingClientRect().right > 360)
                .map((it) => it.outerHTML.slice(0, 200))",
        );
        assert_eq!(wide, json!([]), "beyond the right edge, when {shown}");
        assert_eq!(browser.eval("[innerWidth, document.scrollingElement.scrollWidth]"), json!([360, 360]), "{shown}");
    }
}

#[test]
fn everything_is_reachable_by_keyboard() {
    let (_server, mut browser) = open(&large(31));
    browser.eval("window.missed = new Set([...document.querySelectorAll('button, summary, input')].filter((it) => it.checkVisibility()))");
    let all = browser.eval("missed.size").as_u64().unwrap();
    assert!(all > 31, "{all}");
    for _ in 0..all {
        browser.press("Tab");
        browser.eval("missed.delete(document.activeElement)");
        let outline = browser.eval("getComputedStyle(document.activeElement).outlineStyle");
        assert_eq!(outline, "solid", "the focus is not visible");
    }
    assert_eq!(browser.eval("[...missed].map((it) => it.outerHTML)"), json!([]));
    browser.eval("grid.querySelector('summary').focus()");
    browser.press("Enter");
    browser.until("grid.querySelector('details').open");
}

#[test]
fn enter_copies_a_command_with_and_without_the_clipboard_api() {
    let (_server, mut browser) = open(&failed_over());
    let read = json!({"permissions": ["clipboardReadWrite", "clipboardSanitizedWrite"]});
    browser.call("Browser.grantPermissions", &read);
    browser.eval("window.board = navigator.clipboard");
    for (number, command) in ["quorate dataloss", "quorate node g1"].iter().enumerate() {
        browser.press("Tab");
        browser.press("Enter");
        browser.until(&format!("problems.querySelectorAll('button')[{number}].textContent === 'Copied'"));
        assert_eq!(browser.eval("board.readText()"), *command);
        browser.eval("Object.defineProperty(navigator, 'clipboard', { value: undefined })");
    }
}

/// Types into the search field.
fn search(browser: &mut Browser, text: &str) {
    browser.eval(&format!("query.value = '{text}'; query.dispatchEvent(new Event('input'))"));
}

#[test]
fn finds_a_repository_by_a_part_of_its_path_and_explains_it() {
    let (_server, mut browser) = open(&failed_over());
    search(&mut browser, "project");
    browser.until("found.children.length === 2 && !found.querySelector('[open]')");
    search(&mut browser, "ject-2");
    browser.until("found.children.length === 1 && found.innerText.includes('No writes: primary g1 is down')");
    for text in
        ["group/project-2.git", "unavailable", "lacks 3 writes, it is outdated", "Repair g1 and start it again."]
    {
        browser.until(&format!("found.innerText.includes('{text}')"));
    }
    search(&mut browser, "g7");
    browser.until("found.innerText.includes('tls://g7.storage.example.com:2305') || found.innerText.startsWith('g7')");
    search(&mut browser, "elsewhere");
    browser.until("hint.textContent === 'Nothing has this name.' && found.hidden");
    search(&mut browser, "");
    browser.until("hint.textContent.startsWith('A part of a path')");
    assert_eq!(browser.errors.iter().filter(|error| !error.contains("404")).count(), 0, "{:?}", browser.errors);
}

#[test]
fn shows_zones_the_name_of_the_cluster_and_where_many_primaries_went() {
    let mut overview = failed_over();
    overview["cluster"] = json!("Lisbon");
    overview["zones"] = json!([{"virtual_storage": "default", "storage": "g2", "zone": "rack-7"}]);
    overview["history"][0]["targets"] = json!(["g2", "g3"]);
    let (_server, mut browser) = open(&overview);
    browser.until("cluster.textContent === 'Lisbon' && document.title === '✕ Lisbon'");
    browser.until("nodes.rows[3].innerText === 'Zone rack-7' && nodes.rows[0].innerText === 'No zone'");
    browser.until("changes.innerText.includes('40,101 repositories moved from g1 to g2, g3 in 6 s')");
}

#[test]
fn names_the_nodes_that_a_brief_overview_leaves_out() {
    let mut overview = large(100);
    overview["status"]["nodes"] = json!(10_000);
    let (_server, mut browser) = open(&overview);
    browser.until("grid.children.length === 100 && others.textContent.startsWith('9,900 more nodes')");
}

#[test]
fn the_first_probe_begins_where_its_text_begins() {
    let mut overview = healthy();
    overview["nodes"][0]["probes"] = json!([true, true]);
    let (_server, mut browser) = open(&overview);
    browser.until("nodes.rows[0].innerText.includes('2 of 2 answered')");
    let left = "(it) => Math.round(nodes.rows[0].querySelector(it).getBoundingClientRect().left)";
    assert_eq!(browser.eval(&format!("({left})('.answered')")), browser.eval(&format!("({left})('.probes')")));
}

/// The picture in the README. `WRITE_DOCS=1` takes it anew.
#[test]
fn the_picture_in_the_readme_can_be_taken_anew() {
    let mut overview = rebuilding();
    overview["cluster"] = json!("production");
    let (_server, mut browser) = open(&overview);
    browser.call("Emulation.setScrollbarsHidden", &json!({"hidden": true}));
    browser.size(1280, 1500);
    browser.scheme("light");
    let taken = browser.call("Page.captureScreenshot", &json!({"format": "png"}));
    let taken = BASE64_STANDARD.decode(taken["data"].as_str().unwrap()).unwrap();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/images/page.png");
    if std::env::var_os("WRITE_DOCS").is_some() {
        std::fs::write(path, &taken).unwrap();
    }
    // Fonts differ between machines, so only the size is compared.
    assert_eq!(taken.get(..24), std::fs::read(path).unwrap().get(..24));
}

#[test]
fn missing_values_read_well() {
    let mut overview = healthy();
    overview["status"]["repositories"] = Value::Null;
    overview["nodes"][0]["primaries"] = Value::Null;
    overview["nodes"][0]["probes"] = json!([]);
    overview["database"]["latency_ms"] = Value::Null;
    overview["what_if"] = json!([]);
    let (_server, mut browser) = open(&overview);
    let shown = browser.eval("document.body.innerText");
    let shown = shown.as_str().unwrap();
    for text in ["not counted yet", "not probed yet", "Not counted yet.", "Nothing changed."] {
        assert!(shown.contains(text), "{text} is missing in {shown}");
    }
    for text in ["null", "undefined", "NaN"] {
        assert!(!shown.contains(text), "{text} is in {shown}");
    }
}

#[test]
fn announces_only_a_changed_headline() {
    let (server, mut browser) = open(&healthy());
    browser.eval(
        "window.announced = [];
        const observer = new MutationObserver((changes) => announced.push(...changes.map((it) => it.target.textContent)));
        const all = { subtree: true, childList: true, characterData: true };
        document.querySelectorAll('[role=status], [role=alert], [aria-live]').forEach((it) => observer.observe(it, all));",
    );
    let mut slower = healthy();
    slower["database"]["latency_ms"] = json!(900);
    server.send(&slower);
    browser.until("database.textContent === 'Answers in 900 ms'");
    assert_eq!(browser.eval("announced"), json!([]));
    server.send(&failed_over());
    browser.until("announced.length > 0");
    assert_eq!(browser.eval("announced"), json!([failed_over()["status"]["headline"]]));
}

#[test]
fn names_stay_text() {
    let name = "<img src=x onerror=\"document.title='run'\">\u{202e}\u{7}";
    let mut overview = failed_over();
    rename_all(&mut overview, name);
    let (server, mut browser) = open(&overview);
    let mut many = large(31);
    rename_all(&mut many, name);
    for (overview, place) in [(overview, "nodes"), (many, "grid")] {
        server.send(&overview);
        browser.until(&format!("document.querySelector('#{place} .name')"));
        let shown = browser.eval(&format!("document.querySelector('#{place} .name').textContent"));
        assert_eq!(shown, r#"<img src=x onerror="document.title='run'">\u{202e}\u{7}"#);
        assert_eq!(browser.eval("document.querySelectorAll('img, [onerror]').length"), 0);
        assert_ne!(browser.eval("document.title"), "run");
    }
    assert!(browser.errors.is_empty(), "{:?}", browser.errors);
}

#[test]
fn focus_selection_scroll_position_and_open_details_survive_an_update() {
    let many: Vec<Value> =
        (1..=20).map(|number| change(1_000, &format!("1.{number}"), &json!({"path": "a"}))).collect();
    let mut before = failed_over();
    before["history"] = json!(many);
    let (server, mut browser) = open(&before);
    browser.eval(
        "document.querySelector('#history .more').open = true;
        window.focused = problems.querySelectorAll('button')[1];
        focused.focus();
        getSelection().setBaseAndExtent(nodes.querySelector('.verdict').firstChild, 2, supervisors, 1);
        scrollTo(0, 300);",
    );
    // The problem becomes the first one, its text and the selected one change, and a node appears before the others.
    let mut after = before.clone();
    after["status"]["problems"].as_array_mut().unwrap().swap(0, 1);
    after["status"]["problems"][0]["text"] = json!("g1 is down for 4m 17s.");
    after["nodes"][0]["verdict"] = json!("undecided");
    after["nodes"].as_array_mut().unwrap().insert(0, node("g0"));
    after["history"].as_array_mut().unwrap().reverse();
    server.send(&after);
    browser.until("nodes.rows.length === 4 && nodes.rows[0].innerText.startsWith('g0')");
    browser.until("problems.firstElementChild.contains(focused) && document.activeElement === focused");
    browser.until("document.querySelector('#history .more').open");
    browser.until("getSelection().toString().startsWith('decided')");
    // The browser keeps in place what is in view, although a row appeared above it.
    browser.until("scrollY >= 300");
}

#[test]
fn text_has_sufficient_contrast_in_dark_and_light() {
    let (server, mut browser) = open(&failed_over());
    let mut backgrounds = Vec::new();
    for (scheme, nodes) in [("light", 3), ("light", 31), ("dark", 31), ("dark", 3)] {
        browser.scheme(scheme);
        server.send(&if nodes == 3 { failed_over() } else { large(nodes) });
        browser.until(&format!("nodes.rows.length + grid.children.length === {nodes}"));
        browser.eval("document.querySelectorAll('details').forEach((it) => it.open = true)");
        assert_eq!(browser.eval(include_str!("contrast.js")), json!([]), "{scheme}, {nodes} nodes");
        backgrounds.push(browser.eval("getComputedStyle(document.body).backgroundColor"));
    }
    assert_ne!(backgrounds[0], backgrounds[3], "dark and light look the same");
}
