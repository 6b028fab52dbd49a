//! The variables that ansible-core 2.18 sets by itself, and that differ here.

/// Ansible defines these while a play runs. Templates here do not.
const OF_PLAY: &str = "ansible_collection_name ansible_config_file ansible_dependent_role_names ansible_diff_mode \
    ansible_forks ansible_index_var ansible_inventory_sources ansible_limit ansible_loop ansible_loop_var \
    ansible_parent_role_names ansible_parent_role_paths ansible_play_name ansible_play_role_names \
    ansible_playbook_python ansible_role_names ansible_run_tags ansible_search_path ansible_skip_tags \
    ansible_verbosity environment inventory_dir inventory_file playbook_dir role_names role_path role_uuid \
    template_destpath template_fullpath template_host template_mtime template_run_date template_uid";
/// Ansible may take these from the connection, if the inventory lacks them.
const CONNECTION: &str =
    "ansible_connection ansible_port ansible_ssh_host ansible_ssh_port ansible_ssh_user ansible_user";
const PLAY_HOSTS: &str = "ansible_play_batch ansible_play_hosts ansible_play_hosts_all play_hosts";
/// Templates here have values for these, which a variable would replace.
const FALLBACKS: &str =
    "ansible_check_mode ansible_managed ansible_role_name ansible_version omit role_name template_path";

pub(super) fn is_of_play(name: &str) -> bool {
    has(OF_PLAY, name)
}

pub(super) fn is_of_connection(name: &str) -> bool {
    has(CONNECTION, name)
}

pub(super) fn is_play_hosts(name: &str) -> bool {
    has(PLAY_HOSTS, name)
}

/// Whether Ansible gives templates its own value in the place of a variable with this name.
pub(super) fn is_overridden(name: &str) -> bool {
    has(OF_PLAY, name) || has(FALLBACKS, name)
}

fn has(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}
