//! The pages of daemons that no node uses.

use lab::network::in_own_network;
use lab::ok;

use super::browser::{Browser, PHONE};
use super::tour::{check_accessibility, check_width};
use crate::eccfg::session::{Server, Session};

#[test]
#[ignore = "release tier"]
fn shown_lines_enable_the_daemons() {
    in_own_network(|| {
        let server = Server::start();
        let mut session = Session::new(&server);
        session.checkout("a");
        let browser = Browser::start();
        browser.show_on(PHONE);
        browser.open(&format!("{}/login", server.url()));
        let password = std::fs::read_to_string(server.password_file()).unwrap();
        browser.tab_to("User");
        browser.press("admin");
        browser.tab_to("Password");
        browser.press(&format!("{}\n", password.trim_end()));
        browser.wait_for("Last commits");

        let mut documents = Vec::new();
        for (page, program) in [("addresses", "duravip"), ("logs", "logd"), ("counters", "cidr"), ("blocks", "cidr")] {
            browser.open(&format!("{}/{page}", server.url()));
            browser.wait_for(&format!("default/{program}.toml"));
            check_width(&browser, PHONE);
            check_accessibility(&browser, PHONE);
            documents.push((program, browser.run("return document.querySelector('main pre').textContent", &[])));
        }
        for (program, text) in documents {
            session.edit(&format!("a/default/{program}.toml"), text.as_str().unwrap());
            ok(session.command(&["commit", "--add-all", "-m", "Enable"]).current_dir(session.dir().join("a")));
            let nodes: Vec<ec_wire::NodeInfo> =
                serde_json::from_str(&ok(&mut session.command(&["node", "list", "--json"]))).unwrap();
            assert!(nodes[0].needs.iter().any(|needed| needed == program), "{program}: {nodes:?}");
        }
    });
}
