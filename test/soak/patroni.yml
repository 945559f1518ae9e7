scope: soak
name: {{.Name}}
restapi:
  listen: {{.API}}
  connect_address: {{.API}}
etcd3:
  hosts: {{.Etcd}}
watchdog:
  mode: "off"
bootstrap:
  initdb: [data-checksums, no-sync, encoding: UTF8, locale: C]
  dcs:
    ttl: 30
    loop_wait: 5
    retry_timeout: 10
    failsafe_mode: true
    # An acknowledged commit survives a failover, so a missing event is the relay's fault.
    synchronous_mode: true
    postgresql:
      use_pg_rewind: true
      parameters:
        wal_level: logical
        wal_keep_size: 1GB
        max_slot_wal_keep_size: 2GB
        max_wal_senders: 20
postgresql:
  listen: {{.Addr}}
  connect_address: {{.Addr}}
  bin_dir: {{printf "%q" .Bin}}
  data_dir: {{print .Home "/data" | printf "%q"}}
  pgpass: {{print .Home "/pgpass" | printf "%q"}}
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator}
  basebackup: [no-sync, checkpoint: fast]
  parameters:
    unix_socket_directories: {{printf "%q" .Home}}
    fsync: "off"
    log_line_prefix: "%m [%p] %q%u@%d "
    ssl: "on"
    ssl_cert_file: {{print .Home "/server.pem" | printf "%q"}}
    ssl_key_file: {{print .Home "/server.pem" | printf "%q"}}
  pg_hba:
    - hostssl all relay 127.0.0.1/32 scram-sha-256
    - host all relay 127.0.0.1/32 reject
    - host all all 127.0.0.1/32 trust
    - host replication all 127.0.0.1/32 trust
