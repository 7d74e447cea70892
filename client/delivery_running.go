package client

import (
	"context"

	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// reportTarget returns where a report of reportRunning would now be kept. ok is false if the delivery has no lease.
func (d *Delivery) reportTarget() (target clienthook.ReportTarget, ok bool) {
	if d.turn != nil || d.session == nil {
		return target, false
	}
	held := d.held()
	s := held.session
	return clienthook.ReportTarget{Session: s.id, Token: held.Token, BrokerEpoch: s.brokerEpoch.Load()}, true
}

// reportRunning sends a REPORT_RUNNING for a delivery that has a reportTarget. It does not count as progress.
func (d *Delivery) reportRunning(ctx context.Context, tries []protocol.ReportedTry) error {
	held, err := d.heldForSteps(protocol.OpReportRunning)
	if err != nil {
		return err
	}
	request := protocol.ReportRunningRequest{Session: held.session.id, Tries: tries, Receipt: held.Receipt}
	return held.session.client.link.roundTrip(ctx, protocol.OpReportRunning, 0, &request, nil)
}
