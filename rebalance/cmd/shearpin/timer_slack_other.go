//go:build !linux

package main

import "errors"

func setTimerSlack() error { return errors.ErrUnsupported }
