. ~/helpers.sh

echo '  scrape_intervall: 1s' >> prometheus/prometheus.yml; refuse scrape_intervall

replace_verify
echo 'rule_files: [private.yml]' >> prometheus/prometheus.yml; refuse 'has refused its last reload'
echo 'rule_files: []' >> prometheus/prometheus.yml; accept_quietly
