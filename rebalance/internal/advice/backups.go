package advice

import "strconv"

// RestoreInto is for a bucket that can't be restored with its settings, because a bucket with its
// name exists.
func RestoreInto(folder, bucket string, backup int) Advice {
	return Advice{
		"Or keep it, and add the documents that it lacks",
		With(command("backup restore", folder, bucket), Flag("--backup", strconv.Itoa(backup))),
	}
}

// GiveRoles returns the command after which a user has exactly these roles. It creates a user that
// doesn't exist.
func GiveRoles[Role ~string](user string, roles []Role, exists bool) string {
	line := command("users add", user)
	if exists {
		line = command("users edit", user)
	}
	for _, role := range roles {
		line = With(line, Flag("--role", string(role)))
	}
	return line
}
