package daemon

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
)

// deleteOldLogs does for engine 7.6 what 8.0 does itself: it deletes the oldest logs once all together exceed logger.max_aggregated_size.
func (c *Config) deleteOldLogs() error {
	var settings struct {
		Logger struct {
			Limit int64 `json:"max_aggregated_size"`
		} `json:"logger"`
	}
	settings.Logger.Limit = 200 << 20
	if err := json.Unmarshal(c.Settings, &settings); c.Settings != nil && err != nil {
		return err
	}
	files, err := os.ReadDir(c.path("log"))
	files = slices.DeleteFunc(files, func(f fs.DirEntry) bool { return !strings.HasPrefix(f.Name(), "memcached.log.") })
	slices.Reverse(files) // newest first: the numbers in the names have a fixed width
	var total int64
	for i, file := range files {
		info, failure := file.Info()
		if failure == nil {
			if total += info.Size(); i > 0 && total > settings.Logger.Limit {
				failure = os.Remove(c.path("log/" + file.Name()))
			}
		}
		if !errors.Is(failure, fs.ErrNotExist) { // an 8.0 engine may have deleted the file already
			err = errors.Join(err, failure)
		}
	}
	return err
}
