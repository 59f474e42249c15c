// Package fencedlock is a Holdfast lock for go-redis, with renewal and notice of loss. Copy it into
// your program, and give the client ContextTimeoutEnabled.
//
//	lock, err := fencedlock.Acquire(ctx, client, "orders:42", 30*time.Second)
//	if err != nil {
//		return err
//	}
//	defer lock.Release()
//	return work(lock.Context(), lock.Token) // Sends the token with every read and write.
package fencedlock

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// ErrLost is the cause of a lock's context once the lock has expired or was broken.
var ErrLost = errors.New("the lock was lost")

// Lock is one grant. A process can be paused past its end, so the resource must check Token.
type Lock struct {
	Token      int64
	client     redis.UniversalClient
	key, owner string
	ttl, step  time.Duration
	validUntil atomic.Pointer[time.Time]
	held       context.Context
	end        context.CancelCauseFunc
}

// Acquire waits in the lock's queue until ctx ends. The lock is then renewed until Release.
func Acquire(ctx context.Context, client redis.UniversalClient, key string, ttl time.Duration) (*Lock, error) {
	l := &Lock{client: client, key: key, owner: rand.Text(), ttl: ttl, step: min(ttl/4, time.Second)}
	l.held, l.end = context.WithCancelCause(context.Background())
	began := time.Now()
	// One goroutine asks for each lock. The others wait here, where they need no connection.
	first, leave := join(line{client, key}, 1)
	defer leave()
	select {
	case first <- struct{}{}:
		defer func() { <-first }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	var failure error
	for ctx.Err() == nil {
		sent := time.Now()
		token, err := l.attempt(ctx, began)
		if ctx.Err() == nil {
			failure = err
		}
		switch {
		case token > 0 && time.Since(sent) < ttl/2:
			l.Token = token
			l.extend(sent)
			go l.renew()
			return l, nil
		case err != nil && !isTransient(err):
			return nil, errors.Join(err, l.Release())
		case err != nil:
			time.Sleep(l.step / 10)
		}
	}
	// An unanswered attempt may have been granted.
	return nil, errors.Join(ctx.Err(), failure, l.Release())
}

// attempt asks once. Every attempt has the same owner, so it finds the grant of one that ended with UNKNOWN.
func (l *Lock) attempt(ctx context.Context, began time.Time) (int64, error) {
	// A wait in the queue occupies a connection. Most of the pool must stay free for renewals and releases.
	waits, leave := join(l.client, poolSize(l.client)/4)
	defer leave()
	select {
	case waits <- struct{}{}:
		defer func() { <-waits }()
		// A wait counts against the validity, so it is short, and AGE keeps the place in the queue.
		return l.call(ctx, "LOCK.ACQUIRE", l.ttl.Milliseconds(),
			"BLOCK", max(l.step.Milliseconds(), 1), "AGE", time.Since(began).Milliseconds())
	default:
	}
	token, err := l.call(ctx, "LOCK.ACQUIRE", l.ttl.Milliseconds())
	if token == 0 && err == nil {
		time.Sleep(l.step / 10)
	}
	return token, err
}

func poolSize(client redis.UniversalClient) int {
	if single, ok := client.(*redis.Client); ok {
		return single.Options().PoolSize
	}
	return 4 // The smallest default of go-redis is 5.
}

type line struct {
	client redis.UniversalClient
	key    string
}

type semaphore struct {
	places chan struct{}
	users  int
}

var (
	semaphores      = map[any]*semaphore{}
	semaphoresMutex sync.Mutex
)

// join returns the places of the semaphore with this name, which exists until all have called leave.
func join(name any, size int) (places chan struct{}, leave func()) {
	semaphoresMutex.Lock()
	defer semaphoresMutex.Unlock()
	if semaphores[name] == nil {
		semaphores[name] = &semaphore{places: make(chan struct{}, size)}
	}
	s := semaphores[name]
	s.users++
	return s.places, func() {
		semaphoresMutex.Lock()
		defer semaphoresMutex.Unlock()
		if s.users--; s.users == 0 {
			delete(semaphores, name)
		}
	}
}

// Context ends when the lock is lost or released.
func (l *Lock) Context() context.Context { return l.held }

// Remaining is the time for which the lock is certainly held.
func (l *Lock) Remaining() time.Duration {
	if l.held.Err() != nil {
		return 0
	}
	return max(time.Until(*l.validUntil.Load()), 0)
}

// Release may be repeated. If it fails, the lock expires by its TTL.
func (l *Lock) Release() error {
	l.end(nil)
	_, err := l.call(context.Background(), "LOCK.RELEASE")
	return err
}

// extend counts the TTL from before the request was sent, less 1 % for the drift of clocks.
func (l *Lock) extend(sent time.Time) {
	until := sent.Add(l.ttl - l.ttl/100 - 2*time.Millisecond)
	l.validUntil.Store(&until)
}

func (l *Lock) renew() {
	// The timer fires also while a request hangs.
	expiry := time.AfterFunc(l.Remaining(), func() { l.end(ErrLost) })
	defer expiry.Stop()
	for time.Sleep(l.step); l.held.Err() == nil; time.Sleep(l.step) {
		sent := time.Now()
		token, err := l.call(l.held, "LOCK.RENEW", l.ttl.Milliseconds())
		switch {
		case err != nil && isTransient(err): // Proves nothing: the last deadline stands.
		case token == l.Token && l.Remaining() > 0: // A late reply revives no lock.
			l.extend(sent)
			expiry.Reset(l.Remaining())
		default:
			l.end(ErrLost)
		}
	}
}

// call returns the first number of the reply, or 0 for nil.
func (l *Lock) call(ctx context.Context, command string, args ...any) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, l.ttl/3)
	defer cancel()
	reply, err := l.client.Do(ctx, append([]any{command, l.key, l.owner}, args...)...).Result()
	if errors.Is(err, redis.Nil) {
		return 0, nil
	}
	switch grant := reply.(type) {
	case []any: // RESP2
		reply = grant[0]
	case map[any]any: // RESP3
		reply = grant["token"]
	}
	number, _ := reply.(int64)
	return number, err
}

// isTransient is true for a timeout, a broken connection, and the errors of a failover or restart.
func isTransient(err error) bool {
	refusal, isReply := errors.AsType[redis.Error](err)
	if !isReply {
		_, isUntrusted := errors.AsType[*tls.CertificateVerificationError](err)
		return !isUntrusted && !errors.Is(err, redis.ErrClosed)
	}
	code, _, _ := strings.Cut(refusal.Error(), " ")
	return slices.Contains([]string{"UNKNOWN", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "BUSY", "MISCONF", "QUARANTINE"}, code)
}
