// Locks, elections and watches on the keys of `ios lock` and `ios elect`. Copy this file into your program.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"os"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	ttl     = 10 * time.Second // Until the lock of a dead holder is free.
	margin  = 2 * time.Second  // A lock is safe for this long after Check.
	timeout = 2 * time.Second  // Until a request goes to the next member.
)

var ErrLockLost = errors.New("the lock may be lost")

// Cluster uses one member until it fails. Given all endpoints, the library keeps returning to a silent member.
type Cluster struct {
	config    clientv3.Config
	mutex     sync.Mutex
	endpoints []string
	current   *clientv3.Client
}

func NewCluster() (*Cluster, error) {
	endpoints := os.Getenv("IOS_ENDPOINTS")
	if endpoints == "" {
		endpoints = "127.0.0.1:8080,127.0.0.1:8081,127.0.0.1:8082"
	}
	config := clientv3.Config{Username: os.Getenv("IOS_USER"), Password: os.Getenv("IOS_PASSWORD"), DialTimeout: timeout}
	if file := os.Getenv("IOS_CACERT"); file != "" {
		authority, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		config.TLS.RootCAs.AppendCertsFromPEM(authority)
		if file := os.Getenv("IOS_CERT"); file != "" {
			config.TLS.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				certificate, err := tls.LoadX509KeyPair(file, os.Getenv("IOS_CERT_KEY"))
				return &certificate, err
			}
		}
	}
	return &Cluster{config: config, endpoints: strings.Split(endpoints, ",")}, nil
}

func (cluster *Cluster) member(failed *clientv3.Client) (_ *clientv3.Client, err error) {
	cluster.mutex.Lock()
	defer cluster.mutex.Unlock()
	if cluster.current == nil || cluster.current == failed {
		if cluster.current != nil {
			go cluster.current.Close()
		}
		cluster.config.Endpoints = []string{cluster.endpoints[0]}
		cluster.endpoints = append(cluster.endpoints[1:], cluster.endpoints[0])
		cluster.current, err = clientv3.New(cluster.config)
	}
	return cluster.current, err
}

// Retry calls request with one member after another. So the request may take effect twice.
func (cluster *Cluster) Retry(ctx context.Context, request func(context.Context, *clientv3.Client) error) error {
	for etcd, err := cluster.member(nil); ; etcd, err = cluster.member(etcd) {
		if err == nil {
			attempt, cancel := context.WithTimeout(ctx, timeout)
			err = request(attempt, etcd)
			cancel()
		}
		if err == nil || ctx.Err() != nil || !isTransient(err) {
			return err
		}
		log.Print("trying again: ", err)
		time.Sleep(200 * time.Millisecond)
	}
}

func isTransient(err error) bool {
	code := status.Code(err)
	if etcdError, ok := err.(interface{ Code() codes.Code }); ok {
		code = etcdError.Code()
	}
	switch code {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Unauthenticated, codes.Internal, codes.Unknown:
		return true
	}
	return strings.Contains(err.Error(), "too many requests")
}

func (cluster *Cluster) Do(ctx context.Context, operation clientv3.Op) (answer clientv3.OpResponse, err error) {
	err = cluster.Retry(ctx, func(ctx context.Context, etcd *clientv3.Client) error {
		answer, err = etcd.Do(ctx, operation)
		return err
	})
	return answer, err
}

type Pair struct{ Key, Value string }

// Follow passes all keys with the prefix to apply, the oldest first: now, and after changes, until it returns false.
func (cluster *Cluster) Follow(ctx context.Context, prefix string, apply func([]Pair) bool) error {
	return cluster.follow(ctx, prefix, true, apply)
}

// FollowQueue is like Follow, for the holder and the waiters of a lock. It leaves out the keys of nested names.
func (cluster *Cluster) FollowQueue(ctx context.Context, name string, apply func([]Pair) bool) error {
	return cluster.follow(ctx, name+"/", false, apply)
}

func (cluster *Cluster) follow(ctx context.Context, prefix string, nested bool, apply func([]Pair) bool) error {
	oldestFirst := clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend)
	var previous []Pair
	for {
		found, err := cluster.Do(ctx, clientv3.OpGet(prefix, clientv3.WithPrefix(), oldestFirst))
		if err != nil {
			return err
		}
		pairs := []Pair{}
		for _, pair := range found.Get().Kvs {
			if key := string(pair.Key); nested || !strings.Contains(key[len(prefix):], "/") {
				pairs = append(pairs, Pair{key, string(pair.Value)})
			}
		}
		if !reflect.DeepEqual(pairs, previous) && !apply(pairs) {
			return nil
		}
		previous = pairs
		// A change, a compaction, an error and a long silence all lead to a new read.
		if etcd, err := cluster.member(nil); err == nil {
			watch, cancel := context.WithTimeout(ctx, 10*time.Second)
			<-etcd.Watch(watch, prefix, clientv3.WithPrefix(), clientv3.WithRev(found.Get().Header.Revision+1))
			cancel()
		}
		time.Sleep(100 * time.Millisecond)
	}
}

type Lock struct {
	Key       string
	Token     int64
	cluster   *Cluster
	lease     clientv3.LeaseID
	expires   atomic.Pointer[time.Time]
	mutex     sync.Mutex
	member    *clientv3.Client
	stream    pb.Lease_LeaseKeepAliveClient // KeepAliveOnce would log in for each refresh.
	endStream context.CancelFunc
}

// WithLock waits for its turn, and calls work: the oldest key `name/ID` holds the lock.
func (cluster *Cluster) WithLock(ctx context.Context, name, value string, work func(*Lock) error) error {
	var lease *clientv3.LeaseGrantResponse
	err := cluster.Retry(ctx, func(ctx context.Context, etcd *clientv3.Client) (err error) {
		lease, err = etcd.Grant(ctx, int64(ttl.Seconds()))
		return err
	})
	if err != nil {
		return err
	}
	lock := &Lock{Key: fmt.Sprintf("%s/%x", name, lease.ID), cluster: cluster, lease: lease.ID}
	defer lock.release()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	put := clientv3.OpPut(lock.Key, value, clientv3.WithLease(lease.ID))
	queued, err := cluster.Do(ctx, clientv3.OpTxn(nil, []clientv3.Op{put, clientv3.OpGet(lock.Key)}, nil))
	if err != nil {
		return err
	}
	lock.Token = queued.Txn().Responses[1].GetResponseRange().Kvs[0].CreateRevision
	go func() {
		for lock.refresh(ctx) == nil {
			time.Sleep(ttl / 10)
		}
	}()
	mustWait := func(queue []Pair) bool {
		for place, pair := range queue {
			if pair.Key == lock.Key {
				return place > 0
			}
		}
		return false // The key is gone, so the next refresh fails.
	}
	if err := cluster.FollowQueue(ctx, name, mustWait); err != nil {
		return err
	}
	if err := lock.refresh(ctx); err != nil {
		return err
	}
	return work(lock)
}

// Check fails unless the lease lasts for the margin. It sends no request.
func (lock *Lock) Check() error {
	expires := lock.expires.Load()
	// The monotonic clock stands still while the machine is suspended, so the time of day (Round(0)) counts too.
	if expires == nil || time.Until(*expires) < margin || time.Until(expires.Round(0)) < margin {
		return ErrLockLost
	}
	return nil
}

// Put writes only if the lock is still held when the write arrives.
func (lock *Lock) Put(ctx context.Context, key, value string) error {
	if err := lock.ifHeld(ctx, clientv3.OpPut(key, value)); err != ErrLockLost {
		return err
	}
	return fmt.Errorf("the write is refused: %w", ErrLockLost)
}

func (lock *Lock) ifHeld(ctx context.Context, operations ...clientv3.Op) error {
	fence := clientv3.Compare(clientv3.CreateRevision(lock.Key), "=", lock.Token)
	// A restore can bring the key back, with another lease.
	lease := clientv3.Compare(clientv3.LeaseValue(lock.Key), "=", lock.lease)
	answer, err := lock.cluster.Do(ctx, clientv3.OpTxn([]clientv3.Cmp{fence, lease}, operations, nil))
	if err == nil && !answer.Txn().Succeeded {
		return ErrLockLost
	}
	return err
}

func (lock *Lock) refresh(ctx context.Context) error {
	lock.mutex.Lock()
	defer lock.mutex.Unlock()
	var expires time.Time
	err := lock.cluster.Retry(ctx, func(_ context.Context, etcd *clientv3.Client) (err error) {
		expires, err = lock.keepAlive(ctx, etcd)
		return err
	})
	if err == nil {
		// Without the read, etcd would answer from a state that may be stale.
		err = lock.ifHeld(ctx, clientv3.OpGet(lock.Key))
	}
	if err != nil {
		lock.expires.Store(nil)
		return err
	}
	lock.expires.Store(&expires)
	return nil
}

func (lock *Lock) keepAlive(ctx context.Context, etcd *clientv3.Client) (expires time.Time, err error) {
	if lock.member != etcd {
		ctx, lock.endStream = context.WithCancel(ctx)
	}
	defer time.AfterFunc(timeout, lock.endStream).Stop()
	if lock.member != etcd {
		lock.member = etcd
		lock.stream, err = pb.NewLeaseClient(etcd.ActiveConnection()).LeaseKeepAlive(ctx)
	}
	sent := time.Now() // The time counts from the request, because the answer may be late.
	var answer *pb.LeaseKeepAliveResponse
	if err == nil {
		lock.stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lock.lease)}) // Recv reports its error.
		answer, err = lock.stream.Recv()
	}
	if err != nil {
		lock.endStream()
		lock.member = nil
	}
	return sent.Add(time.Duration(answer.GetTTL()) * time.Second), err
}

// If release fails, the lease expires.
func (lock *Lock) release() {
	lock.expires.Store(nil)
	ctx, cancel := context.WithTimeout(context.Background(), 2*timeout)
	defer cancel()
	lock.cluster.Retry(ctx, func(ctx context.Context, etcd *clientv3.Client) error {
		_, err := etcd.Revoke(ctx, lock.lease)
		return err
	})
}
