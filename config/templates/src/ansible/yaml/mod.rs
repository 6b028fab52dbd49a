//! YAML 1.1 as Ansible reads and writes it, with a port of the same library.

mod read;
mod scalars;
mod write;

pub(super) use self::read::read_data;
pub use self::read::{Vault, read_variables, text_value};
pub use self::read::{read_value, template_text};
pub(super) use self::write::Style;
pub use self::write::write_variables;
pub use super::python::literal;
