package daemon

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/remote/admission"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

const (
	// keepInterval is how often the [Keeper] checks whether a running daemon needs an update.
	// retryInterval is how often it tries to reach a daemon that is down. That interval is short,
	// because a restarted daemon can't serve TLS until the Keeper has sent it the certificate.
	keepInterval  = time.Second
	retryInterval = 200 * time.Millisecond
	// refusedInterval is how long to wait before trying again after the daemon has refused an
	// update. It is long because each attempt makes the daemon reload its files.
	refusedInterval = 5 * time.Second
	// updateTimeout bounds one update of the daemon.
	updateTimeout = 30 * time.Second
	// logInterval is the time between two checks for old logs.
	logInterval = time.Minute
)

// notRunning is the text that [Keeper.Run] uses for every failure to reach the daemon. Run only
// logs a problem when its text changes, so an outage is logged once even if the underlying errors
// vary.
const notRunning = "the engine is not running"

var errNeverStarted = errors.New("the engine has never been started")

// The commands that make the daemon reload its files.
const (
	opConfigValidate   mcbp.Opcode = 0x25
	opConfigReload     mcbp.Opcode = 0x26
	opIfconfig         mcbp.Opcode = 0xaf
	opRefreshPasswords mcbp.Opcode = 0xf1
	opRefreshRBAC      mcbp.Opcode = 0xf7
)

// Keeper keeps the users, settings and certificate of a running daemon up to date. Its methods may
// be called from any goroutine.
type Keeper struct {
	config atomic.Pointer[Config]
	// refusal is why the agent has not applied its latest configuration, or nil.
	refusal atomic.Pointer[string]

	// lock is a semaphore that guards the fields below it. Unlike a mutex, it can be waited for
	// with a context.
	lock chan struct{}
	// users holds the applications' accounts as last received from a manager, in the format of
	// usersFile. It is nil until a manager has sent them.
	users  []byte
	hashed hashCache
	client *kv.Client
	// The field applied is the digest of the configuration that the daemon last accepted. The field
	// usersKnown is true if the daemon has loaded the accounts in k.users. Both are reset when the
	// connection to the daemon ends.
	applied    [sha256.Size]byte
	usersKnown bool
	// unapplied is the warning about settings that the daemon has accepted but doesn't use, or "".
	// mustReadBack means that the daemon has reloaded its settings since that was last found out.
	unapplied    string
	mustReadBack bool
	// The gate field caches the list of buckets that applications may not use yet. It is reset to
	// nil after a reconnect or a change to the list, and is then read again from privilegesFile.
	gate *gate
}

// NewKeeper returns a keeper for a daemon.
func NewKeeper(config *Config) *Keeper {
	k := &Keeper{lock: make(chan struct{}, 1), hashed: hashCache{}}
	k.config.Store(config)
	return k
}

// Reconfigure makes the keeper use the User, Passwords and Settings of config. It ignores the other
// fields, because they can't change while the daemon runs.
func (k *Keeper) Reconfigure(config *Config) {
	next := *k.config.Load()
	next.User = config.User
	next.Passwords = config.Passwords
	next.Settings = config.Settings
	k.config.Store(&next)
	k.refusal.Store(nil)
}

// Refuse tells the keeper that the agent has tried to reload its configuration file, and found
// errors. The running daemon is unaffected, but it would fail at its next start. So the keeper
// reports the error as a problem until the next call of Reconfigure.
func (k *Keeper) Refuse(err error) {
	k.refusal.Store(new("its engine and agent would not start again, because their configuration has errors: " + err.Error()))
}

// problemNote is a problem with the daemon's configuration, as the [Keeper] passes it to the agent
// for reporting. The kind is one of the categories described at [hoststat.ProblemKindFile]. The
// text is the message, or "" if there is no problem.
type problemNote struct{ kind, text string }

// publish hands a problem to the agent for reporting, by writing it to files in the daemon's
// folder. If [Keeper.Refuse] has recorded a configuration error, publish writes that error instead.
//
// It returns the problem that the files now contain. The caller passes that value to the next call,
// which skips the write if nothing has changed.
func (k *Keeper) publish(problem, last problemNote, log *slog.Logger) problemNote {
	if refusal := k.refusal.Load(); refusal != nil {
		problem = problemNote{hoststat.OtherProblem, *refusal}
	}
	if problem == last {
		return last
	}
	c := k.config.Load()
	// Try to write the problem's text even if writing its kind fails, as it may on a full disk.
	err := errors.Join(writeNote(c.path(hoststat.ProblemKindFile), problem.kind), writeNote(c.path(hoststat.ProblemFile), problem.text))
	if err != nil {
		log.Debug("daemon_problem_not_noted", "err", err) // the problem itself has been logged
		return unknownNote
	}
	return problem
}

// unknownNote stands for "we don't know what the problem files contain", as after a failed write.
// It equals no real problem, so passing it to [Keeper.publish] as the last problem forces a rewrite
// of the files.
var unknownNote = problemNote{kind: "unknown"}

// Run keeps the engine's users, certificate and settings up to date until ctx ends. It applies them
// whenever they change or the engine restarts, and gives applications access to buckets that have
// become ready. Run never gives up. If an update keeps failing for the same reason, it logs that
// only once.
func (k *Keeper) Run(ctx context.Context, log *slog.Logger) {
	defer func() {
		k.lock <- struct{}{}
		k.disconnect()
		<-k.lock
	}()
	var logsChecked time.Time
	published := unknownNote // an earlier agent may have left a problem in the file
	for problem := ""; ctx.Err() == nil; {
		var lost <-chan struct{}
		interval, unapplied := retryInterval, ""
		err := k.withLock(ctx, func(ctx context.Context) error {
			updated, err := k.update(ctx)
			if updated {
				log.Info("daemon_updated")
			}
			if err = errors.Join(err, k.openBuckets(ctx)); err == nil {
				err = k.readBack(ctx, log)
			}
			if k.client != nil {
				lost, interval, unapplied = k.client.Done(), keepInterval, k.unapplied
			}
			return err
		})
		switch {
		case err == nil:
			problem = ""
		case ctx.Err() != nil:
		case errors.Is(err, errNeverStarted), kv.MayReturn(err): // that is normal at a boot, and health checks report an outage
			if problem != notRunning {
				log.Info("daemon_not_updated", "err", err)
			}
			problem = notRunning
		case err.Error() != problem:
			log.Warn("daemon_not_updated", "err", err)
			problem = err.Error()
		}
		var failure problemNote
		if err != nil && lost != nil {
			interval, failure = refusedInterval, problemNote{hoststat.OtherProblem, problem}
		} else if lost != nil {
			failure = problemNote{hoststat.FewFiles, cmp.Or(k.config.Load().fewFiles(), unapplied)}
		}
		published = k.publish(failure, published, log)
		if lost != nil && time.Since(logsChecked) >= logInterval {
			if err := k.config.Load().deleteOldLogs(); err != nil {
				log.Warn("daemon_logs_not_deleted", "err", err)
			}
			logsChecked = time.Now()
		}
		select {
		case <-time.After(interval):
		case <-lost:
		case <-ctx.Done():
		}
	}
}

// SetUsers implements AgentConfig.SetUsers. The daemon keeps the users when it restarts.
func (k *Keeper) SetUsers(ctx context.Context, hashes, privileges []byte) error {
	text, err := json.Marshal(map[string]json.RawMessage{"hashes": hashes, "privileges": privileges})
	if err != nil {
		return err
	}
	return k.withLock(ctx, func(ctx context.Context) error {
		if k.usersKnown && bytes.Equal(text, k.users) {
			return nil
		}
		k.users, k.usersKnown = text, false
		return k.refresh(ctx)
	})
}

// withLock takes the keeper's lock, and calls the given function with a context that times out
// after updateTimeout. If the connection to the daemon has broken, it discards the connection
// first, so that the function can open a new one.
func (k *Keeper) withLock(ctx context.Context, do func(context.Context) error) error {
	select {
	case k.lock <- struct{}{}:
		defer func() { <-k.lock }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if k.client != nil {
		select {
		case <-k.client.Done():
			k.disconnect()
		default:
		}
	}
	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()
	return do(ctx)
}

func (k *Keeper) disconnect() {
	if k.client != nil {
		_ = k.client.Close() // it may be broken already
	}
	k.client = nil
	k.applied = [sha256.Size]byte{}
	k.usersKnown = false
	k.unapplied, k.mustReadBack = "", false
	k.gate = nil
}

// update sends the daemon its users, certificate and settings, unless it already has the current
// configuration. If one of these steps fails, update still tries the others. In particular, a
// restarted daemon needs its certificate even if its configuration files can't be written.
func (k *Keeper) update(ctx context.Context) (updated bool, err error) {
	wanted, err := k.config.Load().digest()
	if err != nil || wanted == k.applied {
		return false, err
	}
	if err := k.connect(ctx); err != nil {
		return false, err
	}
	err = k.refresh(ctx)
	if k.config.Load().Command != Embedded {
		err = errors.Join(err, k.setTLS(ctx), k.reloadSettings(ctx))
	}
	if err == nil {
		k.applied = wanted
	}
	return err == nil, err
}

// digest returns a hash of the configuration and of the contents of its TLS files, so that the
// keeper can tell when any of them has changed.
func (c *Config) digest() (sum [sha256.Size]byte, err error) {
	all := []any{*c}
	if c.Certificate != "" {
		for _, path := range []string{c.CA, c.Certificate, c.Key} {
			text, err := os.ReadFile(path)
			if err != nil {
				return sum, err
			}
			all = append(all, text)
		}
	}
	text, err := json.Marshal(all)
	return sha256.Sum256(text), err
}

func (k *Keeper) connect(ctx context.Context) error {
	if k.client != nil {
		return nil
	}
	password, err := os.ReadFile(k.config.Load().path(keeperFile))
	if errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%w: %w", errNeverStarted, err)
	}
	if err != nil {
		return err
	}
	login := kv.Credentials{User: keeperUser, Password: string(password)}
	k.client, err = kv.Connect(ctx, kv.Endpoint{Node: "the engine", Addr: k.config.Load().Local, Credentials: login}, "")
	return err
}

// refresh rewrites the daemon's configuration files, and tells the daemon to reload its users and
// privileges from them.
func (k *Keeper) refresh(ctx context.Context) error {
	if err := k.connect(ctx); err != nil {
		return err
	}
	err := k.config.Load().write(ctx, k.users, k.hashed)
	if err == nil {
		err = k.send(ctx, "the privileges", mcbp.Packet{Opcode: opRefreshRBAC})
	}
	if err == nil {
		err = k.send(ctx, "the passwords", mcbp.Packet{Opcode: opRefreshPasswords})
	}
	k.usersKnown = err == nil
	return err
}

// readBack sets k.unapplied from the connection limits that the daemon uses, if that is due. The
// daemon has no statistics for its other settings. It only reports these to a connection that has
// selected a bucket, so readBack stays due until a bucket answers.
func (k *Keeper) readBack(ctx context.Context, log *slog.Logger) error {
	if !k.mustReadBack {
		return nil
	}
	buckets, err := k.client.Buckets(ctx)
	for _, bucket := range buckets {
		stats := object{}
		if err = k.client.SelectBucket(ctx, bucket); err == nil {
			err = k.client.Stats(ctx, "", func(key, value string) { stats[key] = value })
		}
		if err == nil {
			k.mustReadBack, k.unapplied = false, k.config.Load().unappliedLimits(stats)
			if k.unapplied != "" {
				log.Warn("daemon_needs_restart", "reason", k.unapplied)
			}
		}
		if admission.IsUnready(err) {
			err = nil
		}
		if err = cmp.Or(err, k.client.SelectBucket(ctx, admission.NoBucket)); err != nil || !k.mustReadBack {
			break
		}
	}
	if err != nil {
		return fmt.Errorf("reading the engine's settings back: %w", err)
	}
	return nil
}

// reloadSettings makes the daemon read its settings. The daemon does not say which setting it
// refuses, so after a refusal each one is checked separately.
func (k *Keeper) reloadSettings(ctx context.Context) error {
	refusal := k.send(ctx, "the settings", mcbp.Packet{Opcode: opConfigReload})
	k.mustReadBack = refusal == nil
	if !errors.As(refusal, new(mcbp.Status)) {
		return refusal
	}
	var settings map[string]json.RawMessage
	text, err := os.ReadFile(k.config.Load().path(settingsFile))
	if err == nil {
		err = json.Unmarshal(text, &settings)
	}
	if err != nil {
		return errors.Join(refusal, err)
	}
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		if slices.Contains(ownKeys, key) {
			continue
		}
		one, err := json.Marshal(object{key: settings[key]})
		if err == nil {
			err = k.send(ctx, "the setting "+key+", which is invalid or needs a restart", mcbp.Packet{Opcode: opConfigValidate, Value: one})
		}
		if err != nil {
			return err
		}
	}
	return refusal
}

func (k *Keeper) setTLS(ctx context.Context) error {
	c := k.config.Load()
	if c.Certificate == "" {
		return nil
	}
	settings, err := json.Marshal(object{
		"private key": c.Key, "certificate chain": c.Certificate, "CA file": c.CA,
		"minimum version": "TLS 1.2", "client cert auth": "disabled",
		"cipher order": true, "cipher list": object{
			"TLS 1.2": "ECDHE+AESGCM:ECDHE+CHACHA20",
			"TLS 1.3": "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256",
		},
	})
	if err != nil {
		return err
	}
	return k.send(ctx, "the certificate", mcbp.Packet{Opcode: opIfconfig, Key: []byte("tls"), Value: settings})
}

func (k *Keeper) send(ctx context.Context, subject string, request mcbp.Packet) error {
	if err := k.connect(ctx); err != nil {
		return err
	}
	answer, err := k.client.Do(ctx, &request)
	if err != nil {
		k.disconnect()
		return err
	}
	if answer.Status() != mcbp.StatusSuccess {
		return fmt.Errorf("the engine rejected %s; see its log in %s for the reason: %w",
			subject, k.config.Load().path("log"), answer.Status())
	}
	return nil
}
