//! The unit of `examples/pool`, with an application that starts only after the rest of the boot.

use lab::machines::{Debian, Image, Machines};

use super::player::session;
use crate::first_steps::place_package;

const CREATE_POOL: &str = r#"
apt install /root/eccluster/eccluster_*.deb
eccluster init
printf '[service.app]\nunits = ["app"]\nhealth = ["systemctl", "is-active", "app"]\nhealth_interval = "1s"\n' > app.toml
printf 'reload = ["systemctl", "restart", "app"]\npaths = ["web/app/**"]\n' >> app.toml
eccfg put app.toml web/services.toml -m 'Run the application'
eccfg node token --pool web --network 10.78.0.0/24 > /root/pool.token
"#;

const PREPARE_IMAGE: &str = r"
apt install /root/eccluster/eccluster_*.deb
cd /etc/systemd/system
cp /usr/share/doc/eccluster/examples/pool/image/eccluster-pool.service .
printf '[Unit]\nAfter=multi-user.target first-boot.service\n[Service]\nExecStart=sleep infinity\n' > app.service
printf '[Install]\nWantedBy=multi-user.target\n' >> app.service
printf '[Unit]\nAfter=multi-user.target\n[Service]\nType=oneshot\nExecStart=systemctl start eccluster-pool\n' > first-boot.service
printf '[Install]\nWantedBy=multi-user.target\n' >> first-boot.service
systemctl enable eccluster-pool first-boot
";

/// `first-boot.service` stands for cloud-init, which starts the unit and waits for that.
#[test]
#[ignore = "release tier"]
fn application_starts_after_the_boot_of_a_member() {
    let image = Image::new(Debian::Bookworm, &["ca-certificates", "curl"]).offering(&["haproxy", "nginx"]);
    let mut machines = Machines::boot_images(&[("n1", &image), ("member", &image)]);
    place_package(&machines, &["n1", "member"]);
    session(&machines, "n1", CREATE_POOL);
    machines.copy("member", &machines.root("n1").join("root/pool.token"), "/etc/eccluster-pool.token");
    session(&machines, "member", PREPARE_IMAGE);

    machines.reboot(&["member"]);
    machines.wait("member", "systemctl is-active app");
    machines.wait("n1", "eccfg node list | grep '1 healthy'");
    machines.wait("member", "test $(systemctl show --value --property=SubState eccluster-pool) = exited");

    machines.shell("member", "systemctl --no-block poweroff");
    machines.wait("n1", "eccfg audit list | grep 'it has left'");
}
