package vbmap

import "hash/crc32"

// VBucketOf returns the vbucket of a key in a bucket with n vbuckets, computed as all clients do:
// bits 16 to 30 of the key's CRC-32, modulo n. Scope and collection are ignored. n must be at
// least 1. Keys only fall into the first 32,768 vbuckets, however many there are.
//
// m[VBucketOf(key, len(m))][0] is the node that serves the document, as long as m is the current
// [Map]. Package kvclient follows the map when it changes.
func VBucketOf(key string, n int) uint16 {
	return uint16(int(crc32.ChecksumIEEE([]byte(key))>>16&0x7fff) % n)
}
