//go:build !unix

package client

func ownerOf(string) string { return "" }
