# Apply this file to every shard before its workers start.
topics:
  orders:
groups:
  billing:
    profile: jobs
    ordered: true
    topics: [orders]
