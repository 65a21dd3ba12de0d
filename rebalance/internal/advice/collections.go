package advice

// DropConflictingCollection is for a scope or a collection that conflicts with another one. version
// has the form NAME@ID.
func DropConflictingCollection(bucket, version, other string) Advice {
	return Advice{
		"To keep " + other + ", delete " + version + " with its documents, and restart the applications that use either",
		command("collections delete", bucket, version),
	}
}
