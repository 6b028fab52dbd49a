# The service whose commands the browser runs. A file in /run makes its check fail, or its restart wait.

write_unit() {
  printf '[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=multi-user.target\n' > /etc/systemd/system/shop.service
  systemctl enable --now shop
}

# Olga may read one directory, and run what `allow` gives her.
declare_shop() {
  cd ~/conf
  eccfg group set oncall --role reader --read default:default/notes
  eccfg user add olga --role reader --read default:default/notes --group oncall --password-stdin <<< 'a long password'
  mkdir -p default/shop
  echo open > default/shop/shop.conf
  cat >> default/services.toml <<'END'
[service.shop]
install = [{ from = "shop", to = "/etc/shop" }]
check = ["sh", "-c", "! cat /run/broken 2> /dev/null"]
reload = ["systemctl", "restart", "shop"]
verify = ["test", "!", "-e", "/run/slow"]
timeout = "3m"

[service.shop.commands]
restart.allow = ["oncall"]
greet = { run = ["echo", "<b>Hello</b>", "{name}"], arguments = { name = "[A-Za-z<> ]+" }, allow = ["oncall"] }
close = { run = ["true"] }
END
  eccfg commit --add-all -m 'Run the shop' --wait
}
