//go:build !linux

package hoststat

import "errors"

func fileSystem(string) (Space, error) { return Space{}, errors.ErrUnsupported }
