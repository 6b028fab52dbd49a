//! Edits and links, with the declarations of a real `services.toml`.

use agent_core::work::files::Layers;
use config_documents::SearchPath;
use config_documents::services::NodeServices;

use super::*;

/// A machine with the service `base`. In its keys, `@` stands for the machine's directory.
struct Declaring {
    machine: Machine,
    accepted: Vec<InstallEntry>,
    planned: Vec<InstallEntry>,
}

impl Declaring {
    fn new() -> Self {
        Self { machine: Machine::new(false), accepted: Vec::new(), planned: Vec::new() }
    }

    fn plan(&mut self, keys: &str, files: &[(&str, &str)]) -> Result<(), String> {
        let document =
            format!("[service.base]\nhealth = ['true']\n{}", keys.replace('@', self.machine.to().to_str().unwrap()));
        let files = tree(&[files, &[("default/services.toml", document.as_str())]].concat());
        let entry = &NodeServices::load(&files, &SearchPath::of_node("n1", &[]), &[]).unwrap().entries["base"];
        let service = crate::services::service_of_entry(entry, config_plan::Service::of_entry(entry).declared);
        self.planned.clone_from(&service.install);
        let is_given_up = |entry: &&InstallEntry| entry.is_declared_path() && !service.install.contains(entry);
        let withdrawn: Vec<_> = self.accepted.iter().filter(is_given_up).cloned().collect();
        let services = [Arc::new(service)];
        let request = Request {
            spec: &spec(&services),
            parts: &[Part { files: &files, services: &services }],
            untouched: &[],
            withdrawn: &withdrawn,
            limit: None,
            revisions: &[("default".to_owned(), 1)].into(),
            layers: &Layers { keep_as: Some(1), ..Layers::default() },
        };
        self.machine.installer.plan(&request).unwrap().map(drop).map_err(|refusal| Chain(&refusal).to_string())
    }

    fn update(&mut self, keys: &str, files: &[(&str, &str)]) -> Result<(), String> {
        self.plan(keys, files)?;
        self.machine.installer.begin().unwrap();
        self.machine.installer.complete().unwrap();
        self.machine.installer.forget_discarded();
        self.accepted.clone_from(&self.planned);
        Ok(())
    }

    fn append(&self, name: &str, text: &str) {
        self.machine.write(name, &(self.machine.read(name).unwrap() + text));
    }
}

fn level(value: usize) -> String {
    format!("edits.level = {{ path = '@/conf', line = 'LEVEL={value}', matching = '^LEVEL=' }}\n")
}

#[test]
fn edited_file_keeps_its_mode_and_other_lines() {
    let mut node = Declaring::new();
    node.machine.write("conf", "LEVEL=0\n");
    std::fs::set_permissions(node.machine.path("conf"), std::fs::Permissions::from_mode(0o604)).unwrap();
    node.update(&level(1), &[]).unwrap();
    node.append("conf", "other\n");
    assert_eq!(node.machine.installer.edited(), Vec::new());
    node.update("", &[]).unwrap();
    assert_eq!(node.machine.read("conf").unwrap(), "LEVEL=0\nother\n");
    assert_eq!(std::fs::metadata(node.machine.path("conf")).unwrap().mode() & 0o777, 0o604);
    assert!(node.machine.installer.is_empty());
}

#[test]
fn own_line_changed_by_hand_blocks_until_discarded() {
    let mut node = Declaring::new();
    node.machine.write("conf", "LEVEL=0\n");
    node.update(&level(1), &[]).unwrap();
    node.machine.write("conf", "LEVEL=9\n");
    assert_eq!(node.machine.installer.edited(), [MachinePath::new(node.machine.path("conf"))]);
    node.update(&level(1), &[]).unwrap();
    assert!(node.update(&level(2), &[]).unwrap_err().contains("edited by hand"));

    assert_eq!(node.machine.installer.discard_edits_of(&node.accepted).len(), 1);
    node.update(&level(1), &[]).unwrap();
    assert_eq!(node.machine.read("conf").unwrap(), "LEVEL=1\n");
    assert_eq!(node.machine.installer.edited(), Vec::new());
}

#[test]
fn only_a_regular_text_file_is_edited() {
    let mut node = Declaring::new();
    assert!(node.update(&level(1), &[]).unwrap_err().contains("conf: it does not exist"));
    node.machine.write("real", "LEVEL=\0");
    symlink("real", node.machine.path("conf")).unwrap();
    assert!(node.update(&level(1), &[]).unwrap_err().contains("conf: it is a link to real"));
    std::fs::rename(node.machine.path("real"), node.machine.path("conf")).unwrap();
    assert!(node.update(&level(1), &[]).unwrap_err().contains("conf: it is not a text file"));
}

#[test]
fn installed_file_that_becomes_edited_stays() {
    let mut node = Declaring::new();
    let install = "install = [{ from = 'app', to = '@' }]\n";
    node.update(install, &[("default/app/conf", "a\nLEVEL=0\n")]).unwrap();
    let both = format!("{install}{}", level(1));
    assert!(node.update(&both, &[("default/app/conf", "")]).unwrap_err().contains("cannot have it in `edits`"));
    node.update(&both, &[]).unwrap();
    assert_eq!(node.machine.read("conf").unwrap(), "a\nLEVEL=1\n");
}

#[test]
fn return_undoes_only_the_lines() {
    let mut node = Declaring::new();
    node.machine.write("conf", "LEVEL=0\n");
    node.update(&level(1), &[]).unwrap();
    node.update(&level(2), &[]).unwrap();
    node.append("conf", "other\n");
    let installer = &mut node.machine.installer;
    installer.plan_return(1, true, &Revisions::new(), &node.accepted, &[]).unwrap().unwrap();
    installer.begin().unwrap();
    installer.complete().unwrap();
    assert_eq!(node.machine.read("conf").unwrap(), "LEVEL=1\nother\n");
}

#[test]
fn link_gives_way_to_what_was_there() {
    let mut node = Declaring::new();
    node.machine.write("file", "own");
    symlink("/old", node.machine.path("link")).unwrap();
    std::fs::create_dir(node.machine.path("empty")).unwrap();
    let before = node.machine.files();
    node.update("links = { '@/file' = '/a', '@/link' = '/b', '@/empty' = 'c', '@/new/[d]' = '/d' }", &[]).unwrap();
    let links = [("file", "-> /a"), ("link", "-> /b"), ("empty", "-> c"), ("new/[d]", "-> /d")];
    assert_eq!(node.machine.files(), texts(&links));
    node.update("", &[]).unwrap();
    assert_eq!(node.machine.files(), before);
    assert!(node.machine.to().join("empty").is_dir());
}

#[test]
fn edited_file_returns_from_under_a_link() {
    let mut node = Declaring::new();
    node.machine.write("conf", "LEVEL=0\n");
    node.update("links = { '@/conf' = '/a' }", &[]).unwrap();
    node.update(&level(1), &[]).unwrap();
    assert_eq!(node.machine.files(), texts(&[("conf", "LEVEL=1\n")]));
}

#[test]
fn link_at_a_forgotten_path_is_undone() {
    let mut node = Declaring::new();
    node.machine.write("conf", "own");
    let files = [(".templates.toml", "rules = 'ansible'"), ("default/app/.files.toml", "conf.leave = true")];
    let install = "install = [{ from = 'app', to = '@' }]\n";
    node.update(&format!("{install}links = {{ '@/conf' = '/a' }}"), &files).unwrap();
    node.update(install, &files).unwrap();
    assert_eq!(node.machine.files(), texts(&[("conf", "own")]));
}

#[test]
fn link_replaces_no_directory_with_files() {
    let mut node = Declaring::new();
    node.update("links = { '@/data' = '/a' }", &[]).unwrap();
    std::fs::remove_file(node.machine.path("data")).unwrap();
    node.machine.write("data/db", "precious");
    assert_eq!(node.machine.installer.discard_edits_of(&node.accepted).len(), 1);
    assert!(node.update("links = { '@/data' = '/b' }", &[]).unwrap_err().contains("data is a directory with"));
    assert_eq!(node.machine.read("data/db").unwrap(), "precious");
}

proptest! {
    /// Updates that the service accepts or not. Each is killed twice, and another program appends a line each time.
    #[test]
    fn killed_edits_end_whole(updates in vec((0..4_usize, any::<bool>(), 0..8_usize, 0..8_usize), 1..5)) {
        let mut node = Declaring::new();
        node.machine.write("conf", "LEVEL=0\n");
        node.machine.write("hosts", "localhost\n");
        let (mut accepted, mut appended) = (0, String::new());
        for (value, is_accepted, killed_at, killed_again_at) in updates {
            let others = format!("edits.h = {{ path = '@/hosts', block = 'hosts' }}\nlinks = {{ '@/link' = '/{value}' }}");
            let keys = if value == 0 { String::new() } else { level(value) + &others };
            node.plan(&keys, &[("default/hosts", &format!("host{value}"))]).unwrap();
            node.machine.installer.begin().unwrap();
            let end = |installer: &mut Installer| {
                if is_accepted {
                    installer.complete().unwrap();
                } else {
                    installer.restore(&Share::All).unwrap();
                    installer.forget(&Share::All).unwrap();
                }
            };
            crash::after(killed_at, || node.machine.installer.install().unwrap());
            node.append("conf", "foreign\n");
            node.machine.reopen();
            crash::after(killed_again_at, || end(&mut node.machine.installer));
            node.append("conf", "foreign\n");
            node.machine.reopen();
            end(&mut node.machine.installer);

            appended.push_str("foreign\nforeign\n");
            if is_accepted {
                accepted = value;
                node.accepted.clone_from(&node.planned);
            }
            let mut expected = texts(&[("conf", &format!("LEVEL={accepted}\n{appended}")), ("hosts", "localhost\n")]);
            if accepted > 0 {
                let hosts = format!("localhost\n# BEGIN eccluster h\nhost{accepted}\n# END eccluster h\n");
                expected.extend(texts(&[("hosts", &hosts), ("link", &format!("-> /{accepted}"))]));
            }
            prop_assert_eq!(node.machine.files(), expected);
            prop_assert_eq!(node.machine.installer.edited(), Vec::new());
        }
    }
}
