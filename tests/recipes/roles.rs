//! The roles and databases of PostgreSQL, on a managed machine. Each test is a function of `scripts/roles.sh`.

use lab::machines::{Debian, Machines};

fn play(story: &str, debian: Debian) {
    let machines = Machines::boot_with(debian, &["n1"], &["postgresql"]);
    super::paths::play_managed(&machines, "roles.sh", story);
}

macro_rules! on_each_debian {
    ($($story:ident)*) => {
        mod debian_12 {
            $(#[test] #[ignore = "release tier"] fn $story() { super::play(stringify!($story), super::Debian::Bookworm); })*
        }

        mod debian_13 {
            $(#[test] #[ignore = "release tier"] fn $story() { super::play(stringify!($story), super::Debian::Trixie); })*
        }
    };
}

on_each_debian!(password_follows_its_secret existing_role_waits_for_consent standby_gets_no_roles);
