// Package boundedfile reads files that a user has named. Such a file may be the wrong one, a disk
// image for example, so each function takes the most bytes that the right file can have.
package boundedfile

import (
	"bytes"
	"fmt"
	"io"
	"os"
)

// Read returns the content of a file of at most limit bytes.
func Read(path string, limit int64) ([]byte, error) {
	var content bytes.Buffer
	if err := Copy(&content, path, limit); err != nil {
		return nil, err
	}
	return content.Bytes(), nil
}

// Copy writes the content of a file of at most limit bytes to w. It refuses a larger file without
// reading it. A pipe or a device has no size, and is refused once it has exceeded the limit.
func Copy(w io.Writer, path string, limit int64) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }() // it was only read
	info, err := file.Stat()
	if err != nil {
		return err
	}
	var size int64
	if info.Mode().IsRegular() {
		size = info.Size()
	}
	if size <= limit {
		if buffer, ok := w.(*bytes.Buffer); ok { // growing step by step would need twice the memory
			buffer.Grow(int(size) + bytes.MinRead)
		}
		size, err = io.Copy(w, io.LimitReader(file, limit+1))
	}
	if size > limit {
		return fmt.Errorf("%s: is larger than %d bytes; is it the right file?", path, limit)
	}
	return err
}
