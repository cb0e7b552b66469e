package testkit

// LibrdkafkaPartitions follows the rule of librdkafka's default partitioner for six partitions: a key's unsigned CRC-32
// modulo their number. The checksums are zlib's. Some have the high bit set, which is where kgo's three hashers differ.
var LibrdkafkaPartitions = map[string]int32{
	"alice": 5, "bob": 2, "carol": 5, "dave": 2, "erin": 0, "frank": 5,
	"grace": 3, "heidi": 2, "ivan": 2, "judy": 3, "mallory": 4, "olivia": 5,
}

// GokaPartitions has the results of sarama.NewCustomHashPartitioner(goka.DefaultHasher()) for six partitions, with
// goka 1.1.14 and sarama 1.45.1. All hashes but those of carol, erin and heidi are negative as an int32, which is where
// kgo's three hashers differ.
var GokaPartitions = map[string]int32{
	"alice": 5, "bob": 2, "carol": 2, "dave": 3, "erin": 1, "frank": 5,
	"grace": 3, "heidi": 2, "ivan": 1, "judy": 1, "mallory": 3, "olivia": 1,
}
