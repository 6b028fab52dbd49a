# Runs a registry at port 5000 with the image `notes`, whose versions 1 to 4 serve their number at port 8080. Version 5 crashes.
cat > /etc/docker/registry/config.yml <<'END'
version: 0.1
log: { level: error, accesslog: { disabled: true } }
storage: { filesystem: { rootdirectory: /var/lib/docker-registry } }
http: { addr: ":5000" }
END
systemctl restart docker-registry
curl --silent --fail --retry 60 --retry-all-errors --retry-delay 1 http://localhost:5000/v2/
cd "$(mktemp --directory)"
mkdir bin www
cp /bin/busybox bin/
for program in cat httpd sh sleep test wget; do ln -s busybox bin/$program; done
for version in 1 2 3 4 5; do
  echo "Notes $version" > www/index.html
  echo 'trap exit TERM; httpd -f -p 8080 -h /www & wait' > start
  [ $version != 5 ] || echo 'echo cannot open the database; exit 1' > start
  tar --create . | podman import --quiet --change 'CMD ["/bin/sh", "/start"]' - localhost:5000/notes:$version
  podman push --quiet --tls-verify=false localhost:5000/notes:$version
done
podman rmi --all
cd
