package advice

import (
	"cmp"
	"strings"
)

// ShowCopiesInDoubt refers the operator to the status, which has separate advice for each group of
// vbuckets whose copies differ or are unreadable. It is for cases in which no single [KeepCopy]
// command can repair them all.
func ShowCopiesInDoubt() Advice { return Advice{"See what each vbucket needs", command("status")} }

// ShowDifferences is for vbuckets whose copies have different documents.
func ShowDifferences(bucket string, vbuckets []string) Advice {
	return Advice{"See how they differ", With(command("verify", bucket), "--documents", Flag("--vbuckets", strings.Join(vbuckets, ",")))}
}

// KeepCopy advises resolving differences between copies by keeping one node's copy, and rebuilding
// the others from it. It follows [ShowDifferences].
//
// Pass a node if a maximum TTL has caused the differences by shortening expiries; it must be the
// node whose documents expire latest. Pass "" if the right copy isn't known, to let the operator
// choose.
func KeepCopy(bucket, node string, vbuckets []string) Advice {
	text := "Any of the copies may be the right one. Choose which to keep"
	if node != "" {
		text = "A maximum TTL has shortened expiries, and " + node + " has the latest ones. Rebuild the other copies from it"
	}
	return Advice{text, With(command("keep-copy", bucket, cmp.Or(node, "NODE")), Flag("--vbuckets", strings.Join(vbuckets, ",")))}
}

// ReplaceUnreadable is for vbuckets with an unreadable copy. The argument node names a node with a
// good copy, or is empty if none is known.
func ReplaceUnreadable(bucket, node string, vbuckets []string) Advice {
	keep := KeepCopy(bucket, node, vbuckets).Command
	if node == "" {
		return Advice{
			"No copy is known to be intact. If a failed-over node may have one, add it back and rebalance. " +
				"Otherwise choose which to keep, without its unreadable documents",
			keep + " --allow-loss",
		}
	}
	return Advice{"Rebuild the other copies from " + node + ", which can read all documents", keep}
}

// GiveUpCopy returns the advice for vbuckets whose only correct copy may be on a node that has left
// their chains. It recommends giving up that copy and using one from within the chain, which may
// lose data.
func GiveUpCopy(bucket, outside string, vbuckets []string) Advice {
	return Advice{
		outside + " may have the right copy, but has left the chain. Start it if it is down, so that its copy is saved. " +
			"Then keep one in the chain",
		With(KeepCopy(bucket, "", vbuckets).Command, "--allow-loss"),
	}
}

// AfterVerifying prefixes the given advice with a request to compare the copies again. Use it for
// advice that discards copies because of an earlier comparison, since the problem may have gone
// away in the meantime.
func AfterVerifying(bucket string, vbuckets []string, next Advice) Advice {
	next.Text = "First check that this is still so (" + ShowDifferences(bucket, vbuckets).Command + "). " + next.Text
	return next
}

// RestoreKeys says how to restore the documents of one collection that "shearpin keep-copy" deleted
// because they were unreadable. The folder to restore from holds either a backup, or a vbucket copy
// that was saved before it was discarded.
func RestoreKeys(folder, bucket, collection, keysFile string) Advice {
	return Advice{
		"In " + collection,
		With(command("backup restore", folder, bucket), Flag("--collection", collection), Flag("--keys-file", keysFile)),
	}
}

// CompactionFails is for files whose compactions keep failing. The argument node names a node that
// has trustworthy copies of the same vbuckets, or is empty if there is none.
func CompactionFails(bucket, node string, vbuckets []string) Advice {
	const cause = "If the disk has room, the files may be damaged; the engine's log says why. "
	if node == "" {
		return Advice{
			cause + "No other copy is known to be intact, so back up what is in memory before the engine restarts",
			With(command("backup create", bucket, "FOLDER"), "--full"),
		}
	}
	return Advice{cause + "To rebuild them from " + node, KeepCopy(bucket, node, vbuckets).Command}
}

// FixEngineFirst comes before the advice to rebalance if the last rebalance failed because an
// engine refused to load a bucket. For example, engine 7.6 refuses files that 8.0 has written.
func FixEngineFirst(why string) Advice {
	return Advice{Text: "First fix why an engine refused to load a bucket, or the rebalance will fail again: " + why}
}
