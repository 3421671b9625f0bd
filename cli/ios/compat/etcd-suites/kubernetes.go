// The suite `kubernetes` adds this file to Kubernetes' package testserver. It replaces the embedded etcd with a separate
// process of the binary $SERVER, which takes etcd's flags.
package testserver

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

const startTimeout = time.Minute

// RunEtcd starts an empty server that runs until the test ends, and returns a client for it. The tests change only one
// field of the configuration, the interval of progress notifications.
func RunEtcd(t testing.TB, config *embed.Config) *kubernetes.Client {
	t.Helper()
	// The script `kubernetes` counts a test only if its log has this line. It comes first, so that a failed start counts.
	t.Log("starting an external server")
	if config == nil {
		config = NewTestConfig(t)
	}
	// Each server has its own loopback address, so that no other test can take its ports before it binds them.
	host := fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(254), rand.IntN(256), rand.IntN(256))
	clientAddress := net.JoinHostPort(host, config.ListenClientUrls[0].Port())
	clientURL := "http://" + clientAddress
	peerURL := "http://" + net.JoinHostPort(host, config.ListenPeerUrls[0].Port())
	arguments := []string{
		"--data-dir", config.Dir, "--unsafe-no-fsync", "--log-level", "error",
		"--listen-client-urls", clientURL, "--advertise-client-urls", clientURL,
		"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL, "--initial-cluster", "default=" + peerURL,
	}
	if interval := config.ExperimentalWatchProgressNotifyInterval; interval != 0 {
		arguments = append(arguments, "--experimental-watch-progress-notify-interval", interval.String())
	}
	startServer(t, arguments)

	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	// gRPC waits for a second after a refused connection, so wait for the listener first.
	retry(ctx, t, func() error {
		connection, err := net.Dial("tcp", clientAddress)
		if err != nil {
			return err
		}
		return connection.Close()
	})
	client, err := kubernetes.New(clientv3.Config{Endpoints: []string{clientURL}})
	if err != nil {
		t.Fatal(err)
	}
	retry(ctx, t, func() error {
		_, err := client.KV.Get(ctx, "/")
		return err
	})

	// Some tests count their requests through these wrappers.
	client.KV = storagetesting.NewKVRecorder(client.KV)
	client.Kubernetes = storagetesting.NewKubernetesRecorder(client.Kubernetes)
	return client
}

// startServer starts $SERVER. When the test ends, it kills the server, and fails if the server has exited by itself.
func startServer(t testing.TB, arguments []string) {
	server := exec.Command(os.Getenv("SERVER"), arguments...)
	server.Stderr = os.Stderr
	// A test that panics or times out runs no cleanup.
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		server.Process.Kill()
		server.Wait()
		if server.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
			t.Errorf("the server exited during the test: %v", server.ProcessState)
		}
	})
}

// retry repeats an attempt until it succeeds. It fails the test when the context expires.
func retry(ctx context.Context, t testing.TB, attempt func() error) {
	for err := attempt(); err != nil; err = attempt() {
		if ctx.Err() != nil {
			t.Fatalf("the server did not start: %v", err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}
