package loop

import "errors"

var errRevoked = errors.New("the group has taken the partitions away, and another member may process their records")
