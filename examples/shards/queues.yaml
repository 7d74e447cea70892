# Apply this file with --shards before the workers start.
topics:
  orders:
groups:
  billing:
    profile: jobs
    ordered: true
    topics: [orders]
