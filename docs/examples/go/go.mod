module example

go 1.25.0

require go.etcd.io/etcd/client/v3 v3.6.17
