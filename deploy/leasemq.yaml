# Settings of 'leasemq broker'. It reads this file as /etc/leasemq/leasemq.yaml, or where --config or
# LEASEMQ_CONFIG says; flags, and variables like LEASEMQ_LOG_LEVEL, count more. Lines that begin with # do nothing:
# remove the # of a setting to change it. 'leasemq config check' finds mistakes, and 'leasemq config show' tells what
# is in force. What has "SIGHUP" changes when a running broker gets that signal, the rest at its next start.

# where to listen; port 0 takes a free one; none: only with TLS. --addr means the same here. Possible: HOST:PORT,
# none. Default: 127.0.0.1:7650
#listen: 127.0.0.1:7650

# let --listen be an address that other machines reach, and let them in while there are no users: for networks where
# everybody may do everything. Possible: true, false. Default: false
#listen-anywhere: false

# where to listen with TLS, beside --listen; usual is port 7651. Possible: HOST:PORT. Default: nowhere
#tls-listen: 127.0.0.1:7651

# file with the broker's certificate, and behind it those that signed it, in PEM. For trying: leasemq cert dev.
# Possible: a file. SIGHUP
#tls-cert: /etc/leasemq/broker.crt

# file with its private key, which only the broker's user or group may read. Possible: a file. SIGHUP
#tls-key: /etc/leasemq/broker.key

# file with the authorities that sign the certificates of clients. Possible: a file. Default: clients need none.
# SIGHUP
#tls-client-ca: /etc/leasemq/ca.crt

# with --tls-client-ca: whether a client without a certificate is refused. Possible: required, optional. Default:
# required. SIGHUP
#tls-client-cert: required

# where its files are, made if it is missing. Possible: a directory. Default: leasemq-data
#data: /var/lib/leasemq

# always: what is answered is on disk. interval: a power loss may take the last 100 ms, a kill -9 nothing. never: for
# tests. Possible: always, interval, never. Default: always
#fsync: always

# how the log is written: mapped stores, staged pwrites, or what a probe at the directory's first start finds faster.
# Possible: auto, mapped, staged. Default: auto
#io: auto

# bytes of a log file of a new data directory; an old one keeps its own. Possible: 64KiB to 4GiB, in steps of 64KiB.
# Default: 256MiB
#segment-size: 256MiB

# how long messages stay that every group has settled; 0: for ever. Possible: 0 or more, as 90s, 2h30m or 7d. Default:
# 72h. SIGHUP
#retention: 72h

# bytes of log above which they go earlier. Possible: 0 or more, as 64MiB or 20GB. Default: no limit. SIGHUP
#retention-size: 100GB

# bytes of log above which the oldest go though a group needs them; they are counted and logged. Possible: 64KiB or
# more. Default: never. SIGHUP
#retention-hard-size: 200GB

# bytes of log between two snapshots of the state, which a restart then replays at most; up to four times that while
# the state is large. Possible: 0 or more, as 64MiB or 20GB. Default: 256MiB. SIGHUP
#snapshot-every: 256MiB

# how full the disk may be, in percent, before sends are refused; 0: until only a reserve for acks and snapshots is
# left. Possible: 0 to 100. Default: 90. SIGHUP
#watermark: 90

# how many there may be of something: see Limits in docs/OPERATIONS.md. SIGHUP
limit:
#  topics: 10000
#  groups: 10000
#  queues: 65536
#  cursors: 1M
#  sessions: 200000
#  session-leases: 4096
#  unsettled: 32M
#  parked: 64M
#  delayed: 256M
#  dead-letters: 16M
#  unique-keys: 32M
#  producers: 16M
#  sequences: 64M
#  unread: 512M

# where the console, /metrics, /healthz and /readyz are served; port 0 takes a free one. Possible: HOST:PORT. Default:
# nowhere
#http: 127.0.0.1:7652

# have --http speak HTTPS, with --tls-cert and --tls-key. Other machines may reach it then; they need a user for the
# console, and a token for metrics. Possible: true, false. Default: false
#http-tls: false

# let other machines reach --http also without TLS, but for the console, and read metrics without a token. Possible:
# true, false. Default: false
#http-anywhere: false

# file whose first line has to be named by who asks --http for metrics, as a bearer token. Possible: a file. Default:
# this machine needs none. SIGHUP
#metrics-token-file: /etc/leasemq/metrics-token-file

# where profiles of the broker are served to go tool pprof; keep it to the loopback. Possible: HOST:PORT. Default:
# nowhere
#profile: 127.0.0.1:7653

# least severe lines that are logged. Possible: info, debug, warn, error. Default: info. SIGHUP
#log-level: info

# shape of the log lines. Possible: text, json. Default: text. SIGHUP
#log-format: text
