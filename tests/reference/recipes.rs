//! The page of the built-in recipes: an overview for Debian, and the text of each recipe.

use config_documents::recipes::Recipes;
use config_documents::schema::agent::Service;
use config_documents::services::NodeServices;
use config_documents::{MemoryFiles, SearchPath};

use super::{check_page, code_list, escaped, table};

#[test]
fn recipes_are_current() {
    let recipes = Recipes::default();
    let mut rows = Vec::new();
    let mut sections = String::new();
    for name in recipes.names().unwrap() {
        let service = on_debian(&name);
        let directories: Vec<String> =
            service.install.iter().map(|install| format!("`{}` → `{}`", install.from, install.to)).collect();
        rows.push([format!("[`{name}`](#{name})"), directories.join(", "), code_list(&service.packages)]);

        let recipe = recipes.find(&name).unwrap().unwrap();
        let text = String::from_utf8(recipe.data.clone()).unwrap();
        let (_title, keys) = text.split_once('\n').unwrap();
        sections += &format!("\n## {name}\n\n{}.\n\n```toml\n{}\n```\n", escaped(&recipe.title()), keys.trim());
    }
    let overview = table(["recipe", "directory in a layer → on Debian", "packages on Debian"], &rows);
    check_page("recipes.md", &format!("\n## Overview\n{overview}{sections}"));
}

/// Returns what `[service.NAME]` with this recipe means on Debian.
fn on_debian(recipe: &str) -> Service {
    let text = format!("[service.NAME]\nuse = \"{recipe}\"\n");
    let files = MemoryFiles::from_texts([("default/services.toml", text.as_str())]);
    let mut services = NodeServices::load(&files, &SearchPath::of_node("n1", &[]), &["debian".to_owned()]).unwrap();
    services.entries.remove("NAME").unwrap().service
}
