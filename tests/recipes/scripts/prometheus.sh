. ~/helpers.sh

echo '  scrape_intervall: 1s' >> prometheus/prometheus.yml; refuse scrape_intervall
