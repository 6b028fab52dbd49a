<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>eccluster daemons</short>
  <description>logd, duravip and cidr. Open them to the nodes of the cluster.</description>
  <port protocol="tcp" port="4802"/>
  <port protocol="tcp" port="4803"/>
  <port protocol="udp" port="4803"/>
  <port protocol="tcp" port="9000"/>
</service>
