<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>eccluster server</short>
  <description>ecconfigd: git, the API, the console, and the servers among themselves. Open it to nodes and users.</description>
  <port protocol="tcp" port="2027"/>
</service>
