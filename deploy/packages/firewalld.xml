<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Quorate</short>
  <description>Cluster manager for system containers: its API, the traffic between members and nodes, live migrations, and encrypted mirrors.</description>
  <port protocol="tcp" port="7440"/>
  <port protocol="tcp" port="7441"/>
  <port protocol="tcp" port="7442"/>
  <port protocol="udp" port="7443"/>
</service>
