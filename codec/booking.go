package codec

// BudgetFormat is the first format in which groups and keys can have budgets.
const BudgetFormat = 16

// TypeBooking changes what a group and one of its keys have used of their budgets.
const TypeBooking Type = 23

// RowAccount is an AccountRow. These rows follow those of RowKeyWindow.
const RowAccount RowKind = 160

// BookingOp says what a Booking does.
type BookingOp uint8

// The operations of a Booking.
const (
	BookingMade      BookingOp = 1 // the units count from AtMs
	BookingWithdrawn BookingOp = 2 // a job has stopped waiting for the units, which only the estimate remembers
	BookingRaised    BookingOp = 3 // an upward correction, whose units count from AtMs
	BookingLowered   BookingOp = 4 // a downward correction, which returns units that were booked at AtMs
	BookingsLapsed   BookingOp = 5 // no booking of the key counts any more, so its account is removed
)

// Booking is a change of the accounts of a group and of one of its keys.
type Booking struct {
	Op    BookingOp
	Group uint32
	Key   uint64 // the hash of the order key, or 0
	Units uint32
	AtMs  int64    // lease clock, at least 1; 0 in BookingsLapsed
	Job   JobPlace // zero unless the booking is made or withdrawn
}

// Type returns TypeBooking.
func (*Booking) Type() Type { return TypeBooking }

// Append appends the payload to dst.
func (r *Booking) Append(dst []byte) []byte {
	dst = le.AppendUint64(le.AppendUint32(append(dst, byte(r.Op)), r.Group), r.Key)
	dst = le.AppendUint64(le.AppendUint32(dst, r.Units), uint64(r.AtMs))
	return le.AppendUint64(le.AppendUint16(le.AppendUint32(dst, r.Job.Sub), r.Job.Queue), r.Job.Offset)
}

// Decode decodes a payload.
func (r *Booking) Decode(b []byte) error {
	f := fields{b: b}
	r.Op, r.Group, r.Key, r.Units, r.AtMs = BookingOp(f.u8()), f.u32(), f.u64(), f.u32(), f.i64()
	r.Job = JobPlace{Sub: f.u32(), Queue: f.u16(), Offset: f.u64()}
	return f.end()
}

// AccountRow holds the recent bookings of a key. Key 0 stands for the whole group.
type AccountRow struct {
	Group    uint32
	Key      uint64
	LatestMs int64    // lease clock of the latest booking or debt
	Sizes    []uint32 // the units of the latest bookings, newest first
	Booked   []BookedUnits
}

// BookedUnits is the sum of some bookings, of which the latest was made at AtMs on the lease clock.
type BookedUnits struct {
	AtMs  int64
	Units uint64
}

// Append appends the payload to dst.
func (r *AccountRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(le.AppendUint64(le.AppendUint32(dst, r.Group), r.Key), uint64(r.LatestMs))
	dst = le.AppendUint32(dst, uint32(len(r.Sizes)))
	for _, size := range r.Sizes {
		dst = le.AppendUint32(dst, size)
	}
	dst = le.AppendUint32(dst, uint32(len(r.Booked)))
	for _, b := range r.Booked {
		dst = le.AppendUint64(le.AppendUint64(dst, uint64(b.AtMs)), b.Units)
	}
	return dst
}

// Decode decodes a payload.
func (r *AccountRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Group, r.Key, r.LatestMs, r.Sizes, r.Booked = f.u32(), f.u64(), f.i64(), r.Sizes[:0], r.Booked[:0]
	for n := f.count(4); n > 0; n-- {
		r.Sizes = append(r.Sizes, f.u32())
	}
	for n := f.count(16); n > 0; n-- {
		r.Booked = append(r.Booked, BookedUnits{f.i64(), f.u64()})
	}
	return f.end()
}
