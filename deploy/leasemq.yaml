# Settings of 'leasemq broker'. The broker reads /etc/leasemq/leasemq.yaml, or the file given by --config
# or LEASEMQ_CONFIG. Flags, and variables such as LEASEMQ_LOG_LEVEL, override the file. To change a setting, remove
# the # in front of it. 'leasemq config check' finds mistakes, and 'leasemq config show' prints the effective settings.
# Settings marked "SIGHUP" change when the running broker receives that signal. The others change at the next start.

# address for connections without TLS; port 0 picks a free port, and none allows only TLS. --addr is an alias.
# Possible: HOST:PORT, none. Default: 127.0.0.1:7650
#listen: 127.0.0.1:7650

# allow ports without TLS on addresses that other machines can reach, and admit their clients even if there are no
# users, except on --api; for trusted networks only. Possible: true, false. Default: false
#listen-anywhere: false

# address for TLS connections, in addition to --listen; the usual port is 7651. Possible: HOST:PORT. Default: nowhere
#tls-listen: 127.0.0.1:7651

# file with the broker's certificate chain in PEM format; 'leasemq cert dev' creates one for testing. Possible: a
# file. SIGHUP
#tls-cert: /etc/leasemq/broker.crt

# file with the certificate's private key; only the broker's user or group may have read access. Possible: a file.
# SIGHUP
#tls-key: /etc/leasemq/broker.key

# file with the CA certificates that verify client certificates on --tls-listen and with --api-tls. Possible: a file.
# Default: clients need none. SIGHUP
#tls-client-ca: /etc/leasemq/ca.crt

# whether clients of --tls-listen must present a certificate when --tls-client-ca is set. Possible: required,
# optional. Default: required. SIGHUP
#tls-client-cert: required

# name of this node in --cluster. Possible: up to 63 letters, digits, '.', '_' and '-'. Default: a single broker
#node: a

# every node of the cluster as NAME=HOST:PORT of its peer port, separated by commas; usually 3 or 5 nodes, and port
# 7660. Possible: a list of NAME=HOST:PORT. Default: a single broker. SIGHUP
#cluster: [a=10.0.0.1:7660, b=10.0.0.2:7660, c=10.0.0.3:7660]

# where this node listens for the other nodes, if they reach it through NAT or a container's port mapping. Possible:
# HOST:PORT. Default: its address in --cluster
#cluster-listen: 0.0.0.0:7660

# file whose first line is the secret that all nodes share; it needs at least 16 characters. Possible: a file.
# Default: none. SIGHUP
#cluster-secret-file: /etc/leasemq/cluster-secret

# file with a second secret that this node accepts from other nodes while the secret is being changed; the file may be
# empty. Possible: a file. Default: none. SIGHUP
#cluster-extra-secret-file: /etc/leasemq/cluster-extra-secret

# whether traffic between nodes is encrypted, which needs no certificates; auto encrypts unless all addresses in
# --cluster are on the loopback. All nodes must agree. Possible: auto, always, never. Default: auto
#cluster-tls: auto

# where the broker stores its data; it is created if it does not exist. Possible: a directory. Default: leasemq-data
#data: /var/lib/leasemq

# flush policy. always: flush before each answer. interval: a power loss can lose about the last 100 ms, or 200 ms
# under heavy load, but kill -9 loses nothing. never: for tests only. Possible: always, interval, never. Default:
# always
#fsync: always

# how the log and the index are written: mapped uses mmap, staged uses pwrite, and auto keeps the directory's mode. A
# single broker's new directory on ext4 or XFS is usually mapped; the broker logs its mode and the reason. Possible:
# auto, mapped, staged. Default: auto
#io: auto

# size of each log file; an existing data directory keeps its size. Possible: 64KiB to 4GiB, in steps of 64KiB.
# Default: 32MiB
#segment-size: 32MiB

# how long to keep messages after every group is done with them; 0 keeps them forever. Possible: 0 or more, as 90s,
# 2h30m or 7d. Default: 72h, or less if the disk needs room. SIGHUP
#retention: 72h

# log size above which done messages are deleted before --retention ends. Possible: 0 or more, as 64MiB or 20GB.
# Default: no limit. SIGHUP
#retention-size: 100GB

# log size above which the oldest messages are deleted even if a group still needs them; the broker counts and logs
# these. Possible: 64KiB or more. Default: never. SIGHUP
#retention-hard-size: 200GB

# amount of log, with the index of its blocks, between two snapshots, which bounds what a restart replays; it grows up
# to fourfold while the state is large. Possible: 0 or more, as 64MiB or 20GB. Default: 256MiB. SIGHUP
#snapshot-every: 256MiB

# disk usage in percent above which sends are refused. auto keeps free space equal to a ninth of the broker's data,
# but at least 1 GiB and at most a tenth of the disk. 0 keeps only the reserve for acks and snapshots. Possible: auto,
# or 0 to 100. Default: auto. SIGHUP
#watermark: auto

# limits on the broker's resources; see docs/reference/limits.md. SIGHUP
limit:
#  topics: 10000
#  groups: 10000
#  schedules: 10000
#  queues: 65536
#  cursors: 1M
#  sessions: 200000
#  session-leases: 4096
#  unsettled: 32M
#  parked: 64M
#  delayed: 256M
#  dead-letters: 16M
#  steps: 16M
#  unique-keys: 32M
#  producers: 16M
#  sequences: 64M
#  unread: 512M
#  output: 256M

# name of the shard that this broker or cluster serves; a new shard stores no messages before 'leasemq shard set'.
# Possible: NAME. Default: none
#shard: ""

# let a wait by unique key look for a job that has not been sent yet, even if no outbox relay has connected. Possible:
# true, false. Default: false
#assume-outbox: false

# name of a user with all rights that the broker creates at its start if it has no users. Possible: a user's name.
# Default: none
#first-user: admin

# file whose first line is the password with which --first-user is created. Possible: a file. Default: none
#first-user-password-file: /etc/leasemq/first-user-password

# where the console, /metrics, /healthz and /readyz are served; port 0 picks a free port. Possible: HOST:PORT.
# Default: nowhere
#http: 127.0.0.1:7652

# serve --http over HTTPS with --tls-cert and --tls-key. Other machines can then connect; they need a user for the
# console and a token for metrics. Possible: true, false. Default: false
#http-tls: false

# let other machines reach --http without TLS and read metrics without a token; without TLS, this disables the console
# on that port. Possible: true, false. Default: false
#http-anywhere: false

# host:port of a further port that serves only the console, without TLS; the usual port is 7656. An address that other
# machines can reach needs --listen-anywhere. Possible: HOST:PORT. Default: nowhere
#console: 127.0.0.1:7656

# host NAMES under which a reverse proxy serves --http, --console or --api, separated by commas. Possible: NAMES.
# Default: only localhost
#http-host: ""

# IP ADDRESSES or networks of reverse proxies, separated by commas; their HTTP requests count as remote, and
# X-Forwarded-For names their clients. Possible: ADDRESSES. Default: none
#trusted-proxy: 127.0.0.1

# file whose first line is the bearer token that requests for metrics must present. Possible: a file. Default: this
# machine needs none. SIGHUP
#metrics-token-file: /etc/leasemq/metrics-token-file

# host:port of the HTTP API, with which programs send jobs and read their results; the usual port is 7653. Possible:
# HOST:PORT. Default: nowhere
#api: 127.0.0.1:7653

# serve --api over HTTPS with --tls-cert and --tls-key. Other machines can then connect; they need a user. Possible:
# true, false. Default: false
#api-tls: false

# whether callers of --api need a certificate from --tls-client-ca, in addition to their password. Possible: required,
# none. Default: required if that CA and --api-tls are set
#api-client-cert: required

# compression of the bodies that are sent through --api: auto is Snappy for batches and above 512 bytes, and zstd
# above 4 KiB; zstd and s2 apply above 4 KiB; choose none if your consumers cannot decompress. Possible: auto, zstd,
# s2, none. Default: auto
#api-compress: auto

# where profiles for go tool pprof are served; use a loopback address. Possible: HOST:PORT. Default: nowhere
#profile: 127.0.0.1:7654

# lowest severity that is logged. Possible: info, debug, warn, error. Default: info. SIGHUP
#log-level: info

# format of the log lines. Possible: text, json. Default: text. SIGHUP
#log-format: text
