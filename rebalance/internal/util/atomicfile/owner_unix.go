//go:build unix

package atomicfile

import (
	"os"
	"path/filepath"
	"syscall"
)

func giveToFolderOwner(file *os.File) {
	var folder syscall.Stat_t
	if syscall.Stat(filepath.Dir(file.Name()), &folder) == nil {
		_ = file.Chown(int(folder.Uid), -1) // only root may give a file away
	}
}
