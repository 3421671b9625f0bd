// Package integration runs etcd's own tests against any server. It replaces etcd's in-process cluster: each test gets a
// new cluster of separate processes of the binary $SERVER, which takes etcd's flags.
package integration

import (
	"context"
	"crypto/tls"
	"fmt"
	"io/ioutil"
	"math/rand"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/clientv3"
	epb "go.etcd.io/etcd/etcdserver/api/v3election/v3electionpb"
	lockpb "go.etcd.io/etcd/etcdserver/api/v3lock/v3lockpb"
	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"go.etcd.io/etcd/pkg/transport"
	"go.etcd.io/etcd/pkg/types"
	"google.golang.org/grpc"
)

const RequestWaitTimeout = 4 * time.Second
const tickDuration = 10 * time.Millisecond

// The election timeout. Tests wait a multiple of it for a leader to step down.
var electionTicks = 50
var defaultTokenJWT = "simple"

type ClusterConfig struct {
	Size                                                                              int
	PeerTLS, ClientTLS                                                                *transport.TLSInfo
	AuthToken                                                                         string
	AuthTokenTTL                                                                      uint
	QuotaBackendBytes                                                                 int64
	MaxTxnOps, MaxRequestBytes                                                        uint
	SnapshotCount, SnapshotCatchUpEntries                                             uint64
	GRPCKeepAliveMinTime, GRPCKeepAliveInterval, GRPCKeepAliveTimeout                 time.Duration
	UseGRPC, SkipCreatingClient, UseIP, EnableLeaseCheckpoint, LeaseCheckpointPersist bool
	LeaseCheckpointInterval                                                           time.Duration
	ClientMaxCallSendMsgSize, ClientMaxCallRecvMsgSize                                int
	WatchProgressNotifyInterval                                                       time.Duration
}

type member struct {
	number      int
	cluster     *cluster
	port        int
	args        []string
	server      *exec.Cmd
	DialOptions []grpc.DialOption
	cfg         *ClusterConfig

	QuotaBackendBytes int64
	ClientTLSInfo     *transport.TLSInfo
	ServerConfig      config
	ElectionTicks     int
	DataDir           string
	ClientURLs        []url.URL
	SnapshotCount     uint64
	s                 remote
}

type cluster struct {
	Members []*member
	cfg     *ClusterConfig
	dir     string
	// How many members the cluster ever had.
	created int
}

type ClusterV3 struct {
	*cluster
	mu      sync.Mutex
	clients []*clientv3.Client
}

type grpcAPI struct {
	Cluster     pb.ClusterClient
	KV          pb.KVClient
	Lease       pb.LeaseClient
	Watch       pb.WatchClient
	Maintenance pb.MaintenanceClient
	Auth        pb.AuthClient
	Lock        lockpb.LockClient
	Election    epb.ElectionClient
}

var lastPort = 10000 + os.Getpid()*64%20000

// port returns a free port below the ephemeral range, because a client could take an ephemeral port before the server
// binds it.
func port() int {
	for {
		lastPort++
		if l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", lastPort)); err == nil {
			l.Close()
			return lastPort
		}
	}
}

func NewCluster(t testing.TB, size int) *cluster {
	return NewClusterByConfig(t, &ClusterConfig{Size: size})
}

// NewClusterByConfig prepares members. They never use TLS with each other.
func NewClusterByConfig(t testing.TB, cfg *ClusterConfig) *cluster {
	if (cfg.PeerTLS != nil && cfg.ClientTLS == nil) || cfg.AuthToken != "" {
		t.Skip("not offered by this harness")
	}
	dir, _ := ioutil.TempDir("", "foreign")
	c := &cluster{cfg: cfg, dir: dir}
	for i := 0; i < cfg.Size; i++ {
		c.Members = append(c.Members, c.newMember())
	}
	return c
}

func (c *cluster) newMember() *member {
	number, client, peer := c.created, port(), port()
	c.created++
	m := &member{number: number, port: client, cluster: c, cfg: c.cfg, ElectionTicks: electionTicks}
	m.DataDir, m.ClientTLSInfo, m.s = fmt.Sprintf("%s/m%d", c.dir, number), c.cfg.ClientTLS, remote{m}
	m.args = flags(c.cfg)
	m.ClientURLs = []url.URL{{Scheme: "http", Host: m.GRPCAddr()}}
	if m.ClientTLSInfo != nil {
		m.ClientURLs[0].Scheme = "https"
	}
	m.ServerConfig.PeerURLs = types.URLs{{Scheme: "http", Host: fmt.Sprintf("127.0.0.1:%d", peer)}}
	return m
}

func flags(cfg *ClusterConfig) (args []string) {
	if cfg.MaxTxnOps != 0 {
		args = append(args, fmt.Sprintf("--max-txn-ops=%d", cfg.MaxTxnOps))
	}
	if cfg.MaxRequestBytes != 0 {
		args = append(args, fmt.Sprintf("--max-request-bytes=%d", cfg.MaxRequestBytes))
	}
	if cfg.QuotaBackendBytes != 0 {
		args = append(args, fmt.Sprintf("--quota-backend-bytes=%d", cfg.QuotaBackendBytes))
	}
	if cfg.WatchProgressNotifyInterval != 0 {
		args = append(args, "--experimental-watch-progress-notify-interval="+cfg.WatchProgressNotifyInterval.String())
	}
	if info := cfg.ClientTLS; info != nil {
		for flag, file := range map[string]string{"cert": info.CertFile, "key": info.KeyFile, "trusted-ca": info.TrustedCAFile} {
			path, _ := filepath.Abs(file)
			args = append(args, fmt.Sprintf("--%s-file=%s", flag, path))
		}
		args = append(args, fmt.Sprint("--client-cert-auth=", info.ClientCertAuth))
		var suites []string
		for _, suite := range info.CipherSuites {
			suites = append(suites, tls.CipherSuiteName(suite))
		}
		if suites != nil {
			args = append(args, "--cipher-suites="+strings.Join(suites, ","))
		}
	}
	return args
}

func (c *cluster) Launch(t testing.TB) {
	for _, m := range c.Members {
		m.Restart(t)
	}
	for _, m := range c.Members {
		m.WaitOK(t)
	}
}

func NewClusterV3(t testing.TB, cfg *ClusterConfig) *ClusterV3 {
	c := &ClusterV3{cluster: NewClusterByConfig(t, cfg)}
	c.Launch(t)
	for _, m := range c.Members {
		if !cfg.SkipCreatingClient {
			client, err := NewClientV3(m)
			if err != nil {
				t.Fatalf("no client: %v", err)
			}
			c.clients = append(c.clients, client)
		}
	}
	return c
}

// call creates a client for the member and passes it to `use`.
func (m *member) call(use func(context.Context, *clientv3.Client) error) error {
	client, err := NewClientV3(m)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), RequestWaitTimeout)
	defer cancel()
	return use(ctx, client)
}

// retry repeats a call until it succeeds, for at most 30 seconds.
func (m *member) retry(t testing.TB, use func(context.Context, *clientv3.Client) error) {
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(10 * tickDuration) {
		if err := m.call(use); err == nil {
			return
		} else if time.Now().After(end) {
			t.Fatalf("member %d: %v", m.number, err)
		}
	}
}

func (c *cluster) addMember(t testing.TB, isLearner bool) {
	old, m := c.Members[0], c.newMember()
	m.args = append(m.args, "--initial-cluster-state=existing")
	old.retry(t, func(ctx context.Context, client *clientv3.Client) error {
		add := client.MemberAdd
		if isLearner {
			add = client.MemberAddAsLearner
		}
		_, err := add(ctx, m.ServerConfig.PeerURLs.StringSlice())
		return err
	})
	c.Members = append(c.Members, m)
	m.Restart(t)
	if !isLearner {
		m.WaitOK(t)
	}
}
func (c *cluster) AddMember(t testing.TB)                 { c.addMember(t, false) }
func (c *cluster) AddAndLaunchLearnerMember(t testing.TB) { c.addMember(t, true) }

func (c *cluster) GetLearnerMembers() (learners []*pb.Member, err error) {
	err = c.Members[0].call(func(ctx context.Context, client *clientv3.Client) error {
		list, err := client.MemberList(ctx)
		for i := 0; err == nil && i < len(list.Members); i++ {
			if list.Members[i].IsLearner {
				learners = append(learners, list.Members[i])
			}
		}
		return err
	})
	return learners, err
}

func (c *cluster) RemoveMember(t testing.TB, id uint64) {
	if err := c.removeMember(t, id); err != nil {
		t.Fatal(err)
	}
}

func (c *cluster) removeMember(t testing.TB, id uint64) error {
	var removed *member
	var others []*member
	for _, m := range c.Members {
		if uint64(m.ID()) == id {
			removed = m
		} else {
			others = append(others, m)
		}
	}
	err := others[0].call(func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.MemberRemove(ctx, id)
		return err
	})
	if err == nil {
		removed.Stop(t)
		c.Members = others
	}
	return err
}

// clusterMustProgress writes a key, and reads it at every member. The original helper in etcd uses the v2 API for that.
func clusterMustProgress(t testing.TB, members []*member) {
	key := fmt.Sprint("foo", rand.Int())
	members[0].retry(t, func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Put(ctx, key, "bar")
		return err
	})
	for _, m := range members {
		m.retry(t, func(ctx context.Context, client *clientv3.Client) error {
			found, err := client.Get(ctx, key)
			if err == nil && found.Count != 1 {
				t.Fatalf("member %d lacks %s", m.number, key)
			}
			return err
		})
	}
}

// remote replaces etcd's in-process server object, as far as that is possible with RPCs.
type remote struct{ m *member }

func (s remote) ID() types.ID { return s.m.ID() }

// status returns the ids of the member and of its leader, or zeros.
func (s remote) status() (id, leader uint64) {
	s.m.call(func(ctx context.Context, client *clientv3.Client) error {
		status, err := toGRPC(client).Maintenance.Status(ctx, &pb.StatusRequest{})
		if err == nil {
			id, leader = status.Header.MemberId, status.Leader
		}
		return err
	})
	return id, leader
}

func (s remote) Alarm(_ context.Context, request *pb.AlarmRequest) (response *pb.AlarmResponse, err error) {
	err = s.m.call(func(ctx context.Context, client *clientv3.Client) error {
		response, err = toGRPC(client).Maintenance.Alarm(ctx, request)
		return err
	})
	return response, err
}

func checkLeaderTransition(m *member, old uint64) uint64 {
	for ; ; time.Sleep(tickDuration) {
		if _, leader := m.s.status(); leader != 0 && leader != old {
			return leader
		}
	}
}

func (m *member) GRPCAddr() string { return fmt.Sprintf("127.0.0.1:%d", m.port) }
func (m *member) Restart(t testing.TB) error {
	var members []string
	for _, other := range m.cluster.Members {
		members = append(members, fmt.Sprintf("m%d=%s", other.number, other.ServerConfig.PeerURLs))
	}
	client, peer := m.ClientURLs[0].String(), m.ServerConfig.PeerURLs.String()
	args := append([]string{
		"--name", fmt.Sprint("m", m.number), "--data-dir", m.DataDir, "--initial-cluster", strings.Join(members, ","),
		"--listen-client-urls", client, "--advertise-client-urls", client, "--strict-reconfig-check=false",
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--log-level", "error",
		"--heartbeat-interval", "50", "--election-timeout", fmt.Sprint(10 * electionTicks),
	}, m.args...)
	if m.QuotaBackendBytes != 0 {
		args = append(args, fmt.Sprintf("--quota-backend-bytes=%d", m.QuotaBackendBytes))
	}
	m.server = exec.Command(os.Getenv("SERVER"), args...)
	m.server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	m.server.Stderr = os.Stderr
	return m.server.Start()
}
func (m *member) Stop(t testing.TB)      { m.server.Process.Kill(); m.server.Wait() }
func (m *member) Terminate(t testing.TB) { m.Stop(t) }
func (m *member) WaitOK(t testing.TB) {
	m.retry(t, func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Get(ctx, "/")
		// With authentication enabled, this error shows that the member is serving requests.
		if err == rpctypes.ErrUserEmpty {
			return nil
		}
		return err
	})
}
func (m *member) WaitStarted(t testing.TB)         { m.WaitOK(t) }
func (c *ClusterV3) TakeClient(i int)              { c.mu.Lock(); c.clients[i] = nil; c.mu.Unlock() }
func (c *ClusterV3) RandClient() *clientv3.Client  { return c.clients[rand.Intn(len(c.clients))] }
func (c *ClusterV3) Client(i int) *clientv3.Client { return c.clients[i] }
func (m *member) Pause()                           { m.server.Process.Signal(syscall.SIGSTOP) }
func (m *member) Resume()                          { m.server.Process.Signal(syscall.SIGCONT) }

// DropConnections makes the kernel reset the server's connections.
func (m *member) DropConnections() {
	exec.Command("ss", "-K", "sport", "=", fmt.Sprint(m.port)).Run()
}

// Maps etcd's metric names to the equivalent metrics of Ios.
var metrics = map[string]string{
	"etcd_debugging_mvcc_watcher_total":          "ios_etcd_watches",
	"etcd_debugging_mvcc_db_total_size_in_bytes": "etcd_mvcc_db_total_size_in_bytes",
}

// Metric reads a metric by its name in etcd.
func (m *member) Metric(name string) (string, error) {
	if own, isKnown := metrics[name]; isKnown && os.Getenv("ETCD") == "" {
		name = own
	}
	out, err := exec.Command("curl", "-s", "http://"+m.GRPCAddr()+"/metrics").Output()
	for _, line := range strings.Split(string(out), "\n") {
		if strings.HasPrefix(line, name+" ") {
			return strings.Split(line, " ")[1], err
		}
	}
	return "", fmt.Errorf("there is no metric %s", name)
}

func fixture(directory, name string) transport.TLSInfo {
	return transport.TLSInfo{
		KeyFile: directory + name + ".key.insecure", CertFile: directory + name + ".crt", TrustedCAFile: directory + "ca.crt",
		ClientCertAuth: true,
	}
}

var testTLSInfo, testTLSInfoIP = fixture("fixtures/", "server"), fixture("fixtures/", "server-ip")
var testTLSInfoExpired = fixture("fixtures-expired/", "server")
var testTLSInfoExpiredIP = fixture("fixtures-expired/", "server-ip")

func (c *cluster) WaitLeader(t testing.TB) int { return c.waitLeader(t, c.Members) }
func (c *cluster) waitLeader(t testing.TB, ms []*member) int {
	for ; ; time.Sleep(tickDuration) {
		for i, m := range ms {
			if id, leader := m.s.status(); id != 0 && id == leader {
				return i
			}
		}
	}
}
func (c *cluster) Terminate(t testing.TB) {
	for _, m := range c.Members {
		m.Stop(t)
	}
	os.RemoveAll(c.dir)
}
func (c *ClusterV3) Terminate(t testing.TB) {
	for _, client := range c.clients {
		if client != nil {
			client.Close()
		}
	}
	c.cluster.Terminate(t)
}

func NewClientV3(m *member) (client *clientv3.Client, err error) {
	var secure *tls.Config
	if m.ClientTLSInfo != nil {
		if secure, err = m.ClientTLSInfo.ClientConfig(); err != nil {
			return nil, err
		}
	}
	return newClientV3(clientv3.Config{TLS: secure, Endpoints: []string{m.GRPCAddr()}, DialTimeout: 5 * time.Second, DialOptions: append([]grpc.DialOption{grpc.WithBlock()}, m.DialOptions...),
		MaxCallSendMsgSize: m.cfg.ClientMaxCallSendMsgSize, MaxCallRecvMsgSize: m.cfg.ClientMaxCallRecvMsgSize})
}
func WaitClientV3(t testing.TB, kv clientv3.KV) {
	for i := 0; i < 2000; i++ {
		if _, err := kv.Get(context.Background(), "/"); err == nil {
			return
		}
		time.Sleep(tickDuration)
	}
	t.Fatal("timed out waiting for client")
}

type config struct{ PeerURLs types.URLs }

func (config) ElectionTimeout() time.Duration { return 100 * time.Millisecond }
func (config) ReqTimeout() time.Duration      { return 5*time.Second + 200*time.Millisecond }

func closed() <-chan struct{} { c := make(chan struct{}); close(c); return c }

func (m *member) PauseConnections()                          { m.Pause() }
func (m *member) UnpauseConnections()                        { m.Resume() }
func (m *member) StopNotify() <-chan struct{}                { return closed() }
func (m *member) InjectPartition(t testing.TB, _ ...*member) { t.Skip("no partitions here") }
func (m *member) ReadyNotify() <-chan struct{} {
	checkLeaderTransition(m, 0)
	return closed()
}
func (m *member) ID() types.ID {
	id, _ := m.s.status()
	return types.ID(id)
}

func (c *ClusterV3) MustNewMember(t testing.TB, added *clientv3.MemberAddResponse) *member {
	m := c.newMember()
	m.args = append(m.args, "--initial-cluster-state=existing")
	m.ServerConfig.PeerURLs = types.MustNewURLs(added.Member.PeerURLs)
	return m
}
func (m *member) Launch() error { return m.Restart(nil) }

// TransferLeadership exists only so that tests which need an in-process server compile. Those tests are not run.
func (s remote) TransferLeadership() error { panic("not offered by this harness") }
