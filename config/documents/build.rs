//! Lists the files in `src/recipes` for `recipes::BUILT_IN`, so that a new recipe is a new file and nothing
//! else.

use std::error::Error;
use std::fmt::Write as _;
use std::path::PathBuf;

const DIRECTORY: &str = "src/recipes";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={DIRECTORY}");
    let directory = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join(DIRECTORY);
    let mut files =
        std::fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    files.retain(|path| path.extension().is_some_and(|extension| extension == "toml"));
    files.sort();
    let mut table = "&[\n".to_owned();
    for path in &files {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        writeln!(table, "    ({name:?}, include_str!({path:?})),")?;
    }
    table.push(']');
    std::fs::write(PathBuf::from(std::env::var("OUT_DIR")?).join("recipes.rs"), table)?;
    Ok(())
}
