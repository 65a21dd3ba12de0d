package advice

import "strconv"

// SaveConflictingCollections is the first advice for nodes that disagree about a collection. Such a
// conflict is resolved by deleting a version of the collection, so this advice backs up the
// documents of both versions first.
func SaveConflictingCollections(bucket string) Advice {
	return Advice{
		"First stop the applications that use either version, and back up the documents of both to a new folder",
		With(command("backup create", bucket, "FOLDER"), "--in-conflict"),
	}
}

// OmittedCollection is the advice for a collection that a backup has left out because only some of
// the nodes have it.
func OmittedCollection(bucket string) Advice {
	return Advice{"If nobody has deleted it, save it to a new folder", SaveConflictingCollections(bucket).Command}
}

// DropConflictingCollection advises resolving a conflict between two scopes or collections by
// deleting one and keeping the other. Both are given in the form NAME@ID, the one to delete first.
func DropConflictingCollection(bucket, version, other string) Advice {
	return Advice{
		"To keep " + other + ", delete " + version + " with its documents, and restart the applications that use either",
		command("collections delete", bucket, version),
	}
}

// DropBothCollections returns the advice for two scopes or collections that were given the same ID
// on different nodes, and must both be deleted. The parameter version identifies one of the two, so
// callers offer the advice once for each.
func DropBothCollections(bucket, version string) Advice {
	return Advice{
		"Neither version can stay, because an engine can't safely reuse an ID. Delete " + version + " with its documents",
		command("collections delete", bucket, version),
	}
}

// DropOrphanedCollection advises deleting a collection that exists on some nodes, while other nodes
// have deleted its scope.
func DropOrphanedCollection(bucket, version string) Advice {
	return Advice{
		"The collection can't stay, because an engine can't safely get a deleted scope back. Delete " + version + " with its documents",
		command("collections delete", bucket, version),
	}
}

// RestoreConflictingCollection says how to restore a collection that a backup has saved under
// another name, because the nodes disagreed about the collection.
func RestoreConflictingCollection(folder, bucket string, backup int, collection string) Advice {
	return Advice{
		"Once that is resolved, restore what you need under a name of your choice",
		With(command("backup restore", folder, bucket), Flag("--backup", strconv.Itoa(backup)),
			Flag("--collection", collection), Flag("--into", "SCOPE.COLLECTION")),
	}
}
