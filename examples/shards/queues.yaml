# Apply this file to every shard before its workers start.
topics:
  orders:
groups:
  billing:
    ordered: true
    topics: [orders]
