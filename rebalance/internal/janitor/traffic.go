package janitor

import "context"

// forgetAdmissions lets the janitor enable traffic again on the servers where somebody other than
// the manager has disabled it.
//
// A bucket's worker caches the fact that its engine accepts clients, because asking is expensive,
// so it doesn't notice such a change. forgetAdmissions therefore replaces the worker. The new one
// asks the engine again, and the repair that follows enables traffic as it would after a restart.
//
// Only runs with [EnableTraffic] do this, such as those that an operator requests, since traffic
// may have been disabled on purpose.
func (p *process) forgetAdmissions(ctx context.Context, bucket string) {
	for _, node := range p.Members.Active() {
		if !p.Health.Node(node.Name).RefusesTraffic(bucket) {
			continue
		}
		if _, err := p.Workers.Renew(ctx, p.Limits.Replication.ShutTime(), bucket, node.Name); err != nil {
			p.log.Warn("worker_not_renewed", "bucket", bucket, "node", node.Name, "err", err) // the status goes on showing the problem
		}
	}
}
