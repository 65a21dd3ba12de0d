package collect

// LimitParts changes the largest size of a part, in bytes.
func LimitParts(size int) { partSize = size }
