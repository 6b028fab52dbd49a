. ~/helpers.sh

# Of /etc, adopt takes only what the repository has.
echo 5 > /etc/page
cd; eventually prints 'Would commit /etc/page' eccfg adopt files --dry-run
not prints 'Would commit /etc/hostname' eccfg adopt files --dry-run
eccfg revert /etc/page

# The result of a template is named as such, also after the template has changed, or when it was deleted.
cd ~/conf/default/etc
echo '{{ 1 }}' > made.j2; accept
echo edited > /etc/made; echo '{{ 2 }}' > made.j2; refuse 'edited by hand'
cd; eccfg pull --wc /etc/eccluster/conf
eventually prints 'made.j2 is a template' eccfg adopt files --dry-run
rm /etc/made
prints 'made.j2 is a template' eccfg adopt files --dry-run
