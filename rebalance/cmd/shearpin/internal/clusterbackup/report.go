package clusterbackup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// This file concludes a backup: it has the folder copied, and tells the manager the outcome.

// attempt is the outcome of backing up one bucket.
type attempt struct {
	bucket string
	// complete is the bucket's UUID if a backup was completed. There may be an error all the same.
	complete string
	err      error
}

// conclude has the folder copied off the machine, if the job asks for that and there is a new
// backup, and then reports the attempts. A backup whose copy has failed is reported as incomplete,
// so that it becomes overdue. conclude returns the error of the copy.
func (j *Job) conclude(ctx context.Context, attempts []attempt, isReported bool) (uncopied error) {
	if j.Copy != nil && slices.ContainsFunc(attempts, func(a attempt) bool { return a.complete != "" }) {
		if err := j.Copy(ctx, j.Folder); err != nil {
			uncopied = fmt.Errorf("the backup was not copied off its machine: %w", err)
		}
	}
	if !isReported {
		return uncopied
	}
	ctx = context.WithoutCancel(ctx) // an interruption is reported too
	node := j.ownNode(ctx)
	for _, a := range attempts {
		var report cluster.BackupAttempt
		if a.complete != "" && uncopied != nil {
			a.err = errors.Join(uncopied, a.err)
		} else if a.complete != "" {
			report = cluster.BackupAttempt{Complete: a.complete, Node: node, Copied: j.Copy != nil}
		}
		if a.err != nil {
			report.Error = a.err.Error()
		}
		if err := j.report(ctx, a.bucket, report); err != nil {
			j.Warn(fmt.Sprintf("the status and the metrics won't show this backup of %q: %v", a.bucket, err))
		}
	}
	return uncopied
}

func (j *Job) report(ctx context.Context, bucket string, report cluster.BackupAttempt) error {
	ctx, cancel := context.WithTimeout(ctx, optionalTimeout)
	defer cancel()
	err := j.Manager.RecordBackup(ctx, bucket, report)
	// During an upgrade, the leader may have release 1.4, which refuses the other fields.
	basic := cluster.BackupAttempt{Complete: report.Complete, Error: report.Error}
	if refusal, ok := errors.AsType[*client.Problem](err); ok && refusal.Code == client.CodeBadRequest && basic != report {
		return j.Manager.RecordBackup(ctx, bucket, basic)
	}
	return err
}

// ownNode returns the name of a node on this machine, or "" if none is known to be here.
func (j *Job) ownNode(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, optionalTimeout)
	defer cancel()
	members, err := j.Manager.Nodes(ctx)
	if err != nil {
		return "" // the report fails too, and says why
	}
	own, err := net.InterfaceAddrs()
	if err != nil {
		j.Warn(fmt.Sprintf("the status won't notice if this machine is retired: %v", err))
	}
	isOwn := func(ip net.IP) bool {
		return ip.IsLoopback() || slices.ContainsFunc(own, func(a net.Addr) bool { n, ok := a.(*net.IPNet); return ok && n.IP.Equal(ip) })
	}
	for _, m := range members {
		host, _, _ := net.SplitHostPort(m.Addr)                 // the manager has checked it
		ips, _ := net.DefaultResolver.LookupIP(ctx, "ip", host) // the name of a lost machine may be gone
		if slices.ContainsFunc(ips, isOwn) {
			return m.Name
		}
	}
	return ""
}
