// Package hoststat measures the disks and the memory of the machine that an agent
// shares with its engine.
package hoststat

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"
)

// Files in an engine's folder from which its agent learns the engine's state.
const (
	// CgroupFile is a copy of the engine's /proc/self/cgroup. The agent needs it to find the
	// engine's memory limits, because the agent's own cgroup has different limits.
	CgroupFile = "cgroup"
	// ContainerFile has a [Container] in JSON. The process that starts the engine measures the
	// container from inside, and keeps this file up to date.
	ContainerFile = "container"
	// LockFile is locked by the engine's process for as long as it lives.
	LockFile = "daemon.lock"
	// StoppingFile exists from when the engine is told to shut down until it is started again.
	StoppingFile = "stopping"
	// StoppedFile is touched whenever the engine has exited cleanly.
	StoppedFile = "stopped"
	// LastErrorFile has the last error that the engine has printed.
	LastErrorFile = "last-error"
	// CreateErrorFile has the last reason that the engine has printed for not creating a bucket.
	CreateErrorFile = "create-error"
	// ProblemFile says why the running engine's configuration is not as it should be. It is empty
	// if all is well.
	ProblemFile = "problem"
	// ProblemKindFile has the kind of the problem in ProblemFile: [FewFiles] or [OtherProblem].
	ProblemKindFile = "problem-kind"
	// UsersFile has the applications' accounts, as a manager last sent them.
	UsersFile = "users.json"
)

// The contents of [ProblemKindFile].
const (
	// FewFiles means that the engine's limit on open files is too low for its number of
	// connections.
	FewFiles = "few_files"
	// OtherProblem stands for all other problems.
	OtherProblem = "other"
)

// noUsers is the content of [UsersFile] after the last account has been removed.
const noUsers = `{"hashes":{},"privileges":{}}`

// Space is the size of a file system or of memory, and how much of it is still available to the
// engine, in bytes. A Size of 0 means unknown.
type Space struct {
	Size uint64 `json:"size"`
	Free uint64 `json:"free"`
	// Device identifies the file system on its machine.
	Device uint64 `json:"device,omitempty"`
}

// Report describes an agent's machine. Fields that it can't measure are zero.
type Report struct {
	// Time is the machine's clock.
	Time   time.Time `json:"time"`
	Memory Space     `json:"memory,omitzero"`
	// Disk is the file system of the engine's folder.
	Disk Space `json:"disk,omitzero"`
	// Stopped is when the engine last exited cleanly, by the machine's clock.
	Stopped time.Time `json:"stopped,omitzero"`
	// Problem is the content of [ProblemFile]. ProblemKind is the content of [ProblemKindFile] if
	// there is a problem.
	Problem     string `json:"problem,omitempty"`
	ProblemKind string `json:"problem_kind,omitempty"`
	// HasUsers and LacksUsers report whether [UsersFile] contains any account. Both are false if
	// that is unknown.
	HasUsers   bool `json:"has_users,omitempty"`
	LacksUsers bool `json:"lacks_users,omitempty"`
	// Lookups and Unwritable report problems of the agent itself, which fills them in. Lookups
	// describes any problem with its DNS lookups. Unwritable says why it can't write the current
	// leader's term to disk.
	Lookups    string `json:"lookups,omitempty"`
	Unwritable string `json:"unwritable,omitempty"`
}

// Meter measures the machine of an engine. Its methods may be called from any goroutine. A nil
// Meter is valid, but measures nothing.
type Meter struct {
	folder string
	// root is the file system that has /proc and /sys.
	root fs.FS
	// waiting counts the file system calls in progress.
	waiting atomic.Int32
}

// New returns a meter for the engine with this working directory, or nil if folder is empty.
func New(folder string) *Meter {
	if folder == "" {
		return nil
	}
	return &Meter{folder: folder, root: os.DirFS("/")}
}

// maxWaiting bounds the threads that a hanging disk can block. Calls into a file system can't be
// cancelled.
const maxWaiting = 16

// measure runs f, which accesses the file system and so may hang. It skips f if [maxWaiting]
// earlier calls of measure have still not returned, or if m is nil.
func (m *Meter) measure(f func()) {
	if m == nil {
		return
	}
	defer m.waiting.Add(-1)
	if m.waiting.Add(1) <= maxWaiting {
		f()
	}
}

// Disk measures the file system that contains the engine's directory dir, or that will contain it
// once the engine creates it. If dir is on a volume that only the engine's container has, the
// result is zero, which means unknown.
func (m *Meter) Disk(dir string) (space Space) {
	m.measure(func() {
		inFolder := !filepath.IsAbs(dir)
		if inFolder {
			dir = filepath.Join(m.folder, dir)
		}
		var err error
		for space, err = fileSystem(dir); errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir); space, err = fileSystem(dir) {
			dir = filepath.Dir(dir)
		}
		if !inFolder && space.Device == rootDevice() && m.container().isOther() {
			space = Space{}
		}
	})
	return space
}

// Report measures the machine.
func (m *Meter) Report() Report {
	r := Report{Disk: m.Disk("")}
	m.measure(func() {
		cgroups, _ := os.ReadFile(filepath.Join(m.folder, CgroupFile)) // without it, no cgroup is known to be the engine's
		r.Memory = memory(m.root, string(cgroups)).narrow(m.containerLimit())
		if stopped, err := os.Stat(filepath.Join(m.folder, StoppedFile)); err == nil {
			r.Stopped = stopped.ModTime()
		}
		if r.Problem = m.readText(ProblemFile); r.Problem != "" {
			r.ProblemKind = m.readText(ProblemKindFile)
		}
		if users, err := os.Stat(filepath.Join(m.folder, UsersFile)); err == nil || errors.Is(err, fs.ErrNotExist) {
			r.HasUsers = err == nil && users.Size() > int64(len(noUsers))
			r.LacksUsers = !r.HasUsers
		}
	})
	r.Time = time.Now()
	return r
}

// Stopping reports whether the engine is shutting down, or has done so.
func (m *Meter) Stopping() (ok bool) {
	m.measure(func() { ok = m.has(StoppingFile) })
	return ok
}

// has reports whether a file exists in the engine's folder.
func (m *Meter) has(name string) bool {
	_, err := os.Stat(filepath.Join(m.folder, name))
	return err == nil
}

// HasExited reports whether the engine's process is proved to have ended. A refused connection is
// no proof, because a firewall or a new port has the same effect.
func (m *Meter) HasExited() (exited bool) {
	m.measure(func() { exited = isUnlocked(filepath.Join(m.folder, LockFile)) })
	return exited
}

// recent is how long an error counts as the reason why the engine is down. An engine in a crash
// loop repeats its error within this time.
const recent = time.Minute

// LastError returns the error that the engine has printed recently, or "".
func (m *Meter) LastError() string { return m.readTextSince(LastErrorFile, time.Now().Add(-recent)) }

// fileClockLag is how far the times of files may be behind the clock, because the kernel only
// updates them at each tick.
const fileClockLag = 20 * time.Millisecond

// CreateError returns the engine's reason for failing to create a bucket, if the engine has printed
// one after since. Otherwise it returns "".
func (m *Meter) CreateError(since time.Time) string {
	return m.readTextSince(CreateErrorFile, since.Add(-fileClockLag))
}

func (m *Meter) readTextSince(name string, since time.Time) (text string) {
	m.measure(func() {
		// A date in the future is from before the clock was set back, so the file may be of any
		// age.
		file, err := os.Stat(filepath.Join(m.folder, name))
		if err == nil && file.ModTime().After(since) && !file.ModTime().After(time.Now()) {
			text = m.readText(name)
		}
	})
	return text
}

// maxText is the length in bytes to which the text of a file is cut.
const maxText = 500

// readText returns the text of a file up to maxText, or "" if there is no such file.
func (m *Meter) readText(name string) string {
	file, err := os.Open(filepath.Join(m.folder, name))
	if err != nil {
		return ""
	}
	defer file.Close() //nolint:errcheck // it was only read
	text, _ := io.ReadAll(io.LimitReader(file, maxText))
	return strings.ToValidUTF8(string(text), "")
}
