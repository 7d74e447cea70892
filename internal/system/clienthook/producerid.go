package clienthook

// ProducerID is embedded in a client.Producer. It exports no field or method, so it adds nothing to the API.
type ProducerID struct{ at *uint64 }

// ProducerIDAt returns the ProducerID of a producer that keeps its id in the given variable.
func ProducerIDAt(id *uint64) ProducerID { return ProducerID{id} }

func (p ProducerID) setID(id uint64) { *p.at = id }

// SetProducerID replaces the random id of an idempotent *client.Producer that has not sent anything. The id must not be 0.
// The broker treats the n-th messages of all producers with one id as the same message, whatever their topics and bodies.
func SetProducerID(producer interface{ setID(uint64) }, id uint64) { producer.setID(id) }
