package backup

// The tests with a cluster are in a package of their own, because the manager imports this one.
var (
	ErrReplaced   = errReplaced
	ErrFailedOver = errFailedOver
)

const IndexName = indexName

// SetUUID makes a finished backup one of another bucket.
func SetUUID(dir, uuid string) error {
	x, err := load(dir)
	if err != nil {
		return err
	}
	x.UUID = uuid
	return complete(dir, x)
}
