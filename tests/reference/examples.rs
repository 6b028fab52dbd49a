//! The example that begins the page of each document is valid.

use config_documents::local::parse_local;
use config_documents::schema::agent::Agent;
use config_documents::schema::boot::Boot;
use config_documents::schema::eccfg::Eccfg;
use config_documents::schema::ecconfigd::Ecconfigd;

use super::read;

fn example(document: &str) -> Vec<u8> {
    let page = read(&format!("docs/reference/{document}-toml.md"));
    let (_, rest) = page.split_once("```toml\n").expect(document);
    rest.split_once("```").unwrap().0.into()
}

#[test]
fn examples_of_repository_documents_are_valid() {
    let root = tempfile::tempdir().unwrap();
    let repository = root.path().join("conf");
    for (document, path) in [
        ("cluster", "global/cluster.toml"),
        ("services", "default/services.toml"),
        ("duravip", "default/duravip.toml"),
        ("logd", "default/logd.toml"),
        ("cidr", "default/cidr.toml"),
        ("rollout", ".rollout.toml"),
        ("gate", ".gate.toml"),
        ("templates", ".templates.toml"),
    ] {
        let path = repository.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, example(document)).unwrap();
    }
    let verdict = lab::ok(lab::eccluster(root.path()).args(["eccfg", "validate"]).arg(&repository));
    assert_eq!(verdict, "Nothing is wrong\n");
}

#[test]
fn examples_of_local_documents_are_valid() {
    parse_local::<Agent>("agent.toml", &example("agent")).unwrap();
    parse_local::<Boot>("boot.toml", &example("boot")).unwrap();
    parse_local::<Eccfg>("eccfg.toml", &example("eccfg")).unwrap();
    parse_local::<Ecconfigd>("ecconfigd.toml", &example("ecconfigd")).unwrap();
}
