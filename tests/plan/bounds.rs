//! The gate validates large documents in workers, under their limits.

use std::io::Write as _;

use lab::Server;

const FILE: &str = "default/app/large.toml";

fn set_limits(server: &mut Server, limits: &str) {
    server.terminate();
    let mut settings =
        std::fs::File::options().create(true).append(true).open(server.data().join("ecconfigd.toml")).unwrap();
    settings.write_all(format!("[limits]\n{limits}\n").as_bytes()).unwrap();
    server.run();
}

/// Parsing it takes some tens of megabytes.
fn dense(value: u8) -> String {
    format!("a = [{}]\n", format!("{{b={value}}},").repeat(60_000))
}

#[test]
fn limit_refuses_a_document_but_no_revert() {
    let mut server = Server::start();
    server.commit("default", "Before the limit", &[(FILE, &dense(1))]).unwrap();
    server.commit("default", "Small", &[(FILE, "a = 1\n")]).unwrap();
    set_limits(&mut server, "template_memory = \"16MiB\"");

    let refusal = format!("{:?}", server.commit("default", "New", &[(FILE, &dense(2))]).unwrap_err());
    assert!(refusal.contains(FILE) && refusal.contains("needs more than 16MiB of memory"), "{refusal}");
    server.commit("default", "Revert", &[(FILE, &dense(1))]).unwrap();
}

#[test]
fn worker_reports_the_line_of_a_mistake() {
    let server = Server::start();
    let text = format!("{}a: [\n", "# padding\n".repeat(10_000));
    let error = server.commit("default", "Broken", &[("default/app/large.yaml", &text)]).unwrap_err();
    let mistakes = &error.api().unwrap().problem.mistakes;
    assert_eq!(mistakes[0].file, "default/app/large.yaml");
    assert!(mistakes[0].line > 10_000, "{mistakes:?}");
}
