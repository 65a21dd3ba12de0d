package backup

// The tests with a cluster are in a package of their own, because the manager imports this one.
var (
	ErrReplaced   = errReplaced
	ErrFailedOver = errFailedOver
)

const IndexName = indexName
