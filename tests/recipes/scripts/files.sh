. ~/helpers.sh

# Of /etc, adopt takes only what the repository has.
echo 5 > /etc/page
cd; eventually prints 'Would commit /etc/page' eccfg adopt files --dry-run
not prints 'Would commit /etc/hostname' eccfg adopt files --dry-run
