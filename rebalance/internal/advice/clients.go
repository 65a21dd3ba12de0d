package advice

// This file has the advice for clients that can't connect, and for writes that don't reach the
// disk.

// NoClientConnections is for engines whose client ports refuse or close new connections.
func NoClientConnections(nodes []string) Advice {
	return Advice{Text: "On " + And(nodes) + ", check that the engine listens on the node's address, that no firewall blocks it, " +
		"and that it has connections left. Clients get max_connections minus system_connections, which are set in daemon.settings_file. " +
		"After a change there, reload the agent"}
}

// BadCertificates returns the advice for when clients can't accept the certificate of an engine or
// of the management port.
func BadCertificates() Advice {
	return Advice{
		"Replace the certificates, including an issuer that has expired. If init has made them, renew them, " +
			"or use machines replace-ca if their CA has expired",
		command("machines renew"),
	}
}

// NoManagementPort is for a management port that refuses or closes new connections.
func NoManagementPort() Advice {
	return Advice{Text: "Check that management.advertise leads to the manager that leads, and that no firewall blocks it. " +
		"SDKs need that port to manage collections, and some need it to start"}
}

// TrafficDisabled is the advice for engines that refuse writes because somebody has disabled their
// traffic.
func TrafficDisabled() Advice {
	return Advice{"Unless somebody has disabled traffic on purpose, let the janitor enable it again", command("janitor")}
}

// NotPersistingHalfFailedOver is shown before [NotPersisting] or [NotPersistingOnlyCopies] if the
// node has been failed over in only some of its buckets. Such a node must be added back first, or
// the commands that those two recommend would be refused.
func NotPersistingHalfFailedOver(node string) Advice {
	return Advice{
		"Some buckets still depend on " + node + ", and its latest changes are only in memory, so don't restart its engine yet. " +
			"First add the node back, so that its vbuckets can be moved",
		command("add-back", node),
	}
}

// NotPersisting is for an engine that has stopped writing to disk, if other nodes have replicas.
func NotPersisting(node string) Advice {
	return Advice{
		"The latest changes on " + node + " are only in memory, so don't restart its engine yet. First hand its vbuckets over; " +
			"then restart the engine, add the node back and rebalance. Until that rebalance, durable writes may fail",
		command("failover --graceful", node),
	}
}

// NotPersistingOnlyCopies is the advice for an engine that has stopped writing to disk, if some of
// its vbuckets have no replica. It is used instead of [NotPersisting].
func NotPersistingOnlyCopies(node string) Advice {
	return Advice{
		"The latest changes on " + node + " are only in its memory, and some have no replica, so don't restart its engine yet. " +
			"First move its data to other nodes, after adding one if it is the only node; then restart the engine, and add the node again",
		With(command("rebalance"), Flag("--remove", node)),
	}
}

// NotPersistingHandedOver is the advice for an engine that has stopped writing to disk, once all of
// its vbuckets have moved to other nodes. It is used instead of [NotPersisting].
func NotPersistingHandedOver(node string) Advice {
	return Advice{Text: "No bucket depends on " + node + " any more, so restart its engine now. " +
		"First look in the engine's log for why it stopped writing, and repair the disk if that was the cause"}
}
