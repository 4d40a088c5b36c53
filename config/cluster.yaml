# A node starts without a NATS port that another program has.
nats: { optional: true }

# The nodes of the cluster. `port` is the port of the client line protocol. Each node also uses port + 100 (HTTP admin),
# port + 200 (time synchronisation) and port + 1000 (node to node).
nodes:
  - { id: n1, host: 127.0.0.1, port: 9101, nats: 4222, nats_monitor: 8222 }
  - { id: n2, host: 127.0.0.1, port: 9102, nats: 4223, nats_monitor: 8223 }
  - { id: n3, host: 127.0.0.1, port: 9103, nats: 4224, nats_monitor: 8224 }
