//! The grid of services with hundreds of nodes. Their agents only report.

use ec_daemon::client::{ApiClient, Call};
use ec_wire::Target;
use lab::agents::Servers;
use lab::network::in_own_network;
use lab::{Server, eventually};

use serde_json::{Value, json};

use super::browser::{Browser, DESK, PHONE};
use super::tour::{check_accessibility, check_width};

const NODES: usize = 300;
const COMMON: [&str; 8] = ["base", "chrony", "cron", "logins", "nftables", "node-exporter", "openssh", "sysctl"];

#[test]
#[ignore = "release tier, alone"]
fn failing_node_stands_out_among_hundreds() {
    const ROWS: &str = "return [...document.querySelectorAll('.grid tbody th')].map(name => name.innerText)";
    in_own_network(|| {
        let server = Server::start();
        let servers = Servers { leader: server.client(), urls: vec![server.url().parse().unwrap()] };
        let nodes = server.runtime.block_on(servers.enroll_all(NODES, server.dir.path()));
        for (number, (node, client)) in nodes.into_iter().enumerate() {
            server.runtime.spawn(report_services(node, client, services_of(number)));
        }

        let browser = Browser::start();
        browser.show_on(DESK);
        browser.open(&format!("{}/login?next=/services", server.url()));
        let password = std::fs::read_to_string(server.password_file()).unwrap();
        browser.tab_to("User");
        browser.press(&format!("admin\t{}\n", password.trim_end()));
        let expected = json!(["agent217", "agent0", "agent1", "agent10 and 39 others", "agent100 and 256 others"]);
        browser.wait_for("nginx: port 443 is closed");
        eventually("all nodes have reported", || {
            browser.open(&format!("{}/services", server.url()));
            (browser.run(ROWS, &[]) == expected).then_some(())
        });
        assert_eq!(browser.run("return document.querySelector('.grid .service').innerText", &[]), "nginx");
        browser.choose("agent100 and 256 others");
        browser.wait_for("agent299");
        for screen in [PHONE, DESK] {
            browser.show_on(screen);
            check_width(&browser, screen);
            check_accessibility(&browser, screen);
        }
        browser.choose("failing: 1");
        eventually("only that node is shown", || (browser.run(ROWS, &[]) == json!(["agent217"])).then_some(()));
    });
}

/// Two databases, forty relays, and web servers.
fn services_of(number: usize) -> Value {
    let own = match number {
        0..2 => "postgresql",
        2..42 => "postfix",
        _ => "nginx",
    };
    let mut services: Value = COMMON.iter().chain([&own]).map(|name| (*name, json!({ "state": "healthy" }))).collect();
    if number == 217 {
        services["nginx"] = json!({ "state": "failing", "reason": "port 443 is closed" });
    }
    services
}

async fn report_services(node: String, client: ApiClient, services: Value) {
    let mut targets = client.events(&format!("/api/v1/nodes/{node}/target?program=agent&pins=true"), Some("0".into()));
    while let Ok(event) = targets.next_event().await {
        let Target { serial, repos, .. } = serde_json::from_str(&event.data).unwrap();
        let version = ec_wire::version::of_program();
        let progress =
            json!({ "program": "agent", "serial": serial, "repos": repos, "state": "healthy", "version": version });
        let report = json!({ "progress": progress, "runs": repos, "services": services });
        let call = || Call::post(&format!("/api/v1/nodes/{node}/agent-report")).json(&report).unwrap();
        // The server may be too busy for all reports at once.
        while client.send(call()).await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        }
    }
}
