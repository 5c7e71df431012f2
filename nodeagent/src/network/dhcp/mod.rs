//! Makes one exchange with the DHCP servers of a network in the name of a container. Source: RFC 2131.
//! In: the leader's order, with the state of the lease. Out: what a server has granted.
//! Modules: `socket` sends and receives on the bridge; `options` reads a server's message.

mod options;
mod socket;

use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use dhcproto::v4::{DhcpOption, Flags, Message, MessageType, Opcode};
use proto::wire::{AskDhcp, DhcpAnswer, LeasePurpose};

use self::socket::{Peer, Socket};

const NONE: Ipv4Addr = Ipv4Addr::UNSPECIFIED;
/// First pause before a message is sent again. RFC 2131, 4.1, lets a fast network have less than 4 s.
const RESEND_AFTER: Duration = Duration::from_secs(1);
/// Time for an offer. dnsmasq first pings the address for three seconds.
const OFFER_WITHIN: Duration = Duration::from_secs(6);
const ACK_WITHIN: Duration = Duration::from_secs(2);
/// The size of answers that we announce, so that servers need not put options into other fields.
const MESSAGE_MAX: u16 = 1_280;

/// Carries out the order. Without a MAC address it returns what a server would give to the bridge, and takes nothing.
pub fn exchange(order: &AskDhcp) -> io::Result<DhcpAnswer> {
    let chosen = <[u8; 6]>::try_from(&order.hardware[..]).ok();
    let socket = Socket::open(&order.bridge, chosen.filter(|_| !order.from_bridge))?;
    let client =
        Client { order, hardware: chosen.unwrap_or(socket.bridge.hardware), server: order.server.parse().ok(), socket };
    let reply = match (order.address.parse().ok(), order.purpose()) {
        _ if chosen.is_none() => client.discover(None)?,
        (None, _) => client.acquire(None, false)?,
        (Some(address), LeasePurpose::Release) => return client.release(address).map(|()| DhcpAnswer::default()),
        (Some(address), purpose) => match (client.extend(address)?, purpose) {
            (Answer::Agreed(reply), _) => *reply,
            (Answer::Silence, LeasePurpose::Acquire) => client.acquire(Some(address), false)?,
            (Answer::Refused(_), LeasePurpose::Acquire | LeasePurpose::KeepUnlessRefused) => {
                client.acquire(Some(address), true)?
            }
            (Answer::Refused(server), _) => {
                let server = client.name_of(server);
                return Err(io::Error::other(format!(
                    "{server} refuses it (stop the container to let it take another address)"
                )));
            }
            (Answer::Silence, _) => {
                return Err(io::Error::other(format!("{} does not answer", client.name_of(client.server))));
            }
        },
    };
    Ok(options::answer(&reply, client.socket.last_sender(), client.socket.bridge.mtu))
}

struct Client<'a> {
    order: &'a AskDhcp,
    socket: Socket,
    hardware: [u8; 6],
    /// The server that has granted the present lease.
    server: Option<Ipv4Addr>,
}

enum Answer {
    Agreed(Box<Message>),
    Refused(Option<Ipv4Addr>),
    Silence,
}

impl Client<'_> {
    /// Asks for `address` in one form after the other, until a server grants it.
    fn extend(&self, address: Ipv4Addr) -> io::Result<Answer> {
        let mut requests = Vec::new();
        if self.order.is_bound {
            // RENEWING or REBINDING. The answer goes to the address, so the container must answer ARP for it.
            let to = if self.order.rebinds { Some(Peer::ALL) } else { self.own_server() };
            requests.extend(to.map(|to| (self.message(MessageType::Request, address, []), to)));
        }
        // INIT-REBOOT.
        requests.push((self.message(MessageType::Request, NONE, [DhcpOption::RequestedIpAddress(address)]), Peer::ALL));
        let counts = |reply: &Message| {
            let is_own = self.server.is_none() || options::server(reply) == self.server;
            match reply.opts().msg_type() {
                Some(MessageType::Ack) => (is_own || self.order.rebinds) && reply.yiaddr() == address,
                // A server with another range refuses every address that it has not given.
                Some(MessageType::Nak) => is_own,
                _ => false,
            }
        };
        let mut outcome = Answer::Silence;
        for (request, to) in requests {
            match self.ask(&request, to, ACK_WITHIN, counts)? {
                Answer::Silence => {}
                agreed @ Answer::Agreed(_) => return Ok(agreed),
                // After this refusal dnsmasq would still grant the address in SELECTING, against a new reservation.
                refused if request.ciaddr() == NONE => return Ok(refused),
                refused => outcome = refused,
            }
        }
        // A server that has lost the lease grants it anew in SELECTING. It would not offer the address after a
        // DISCOVER, because the container answers its ping.
        let server = match outcome {
            Answer::Refused(server) => server,
            _ => self.server.or_else(|| options::server(&self.discover(None).ok()?)),
        };
        let Some(server) = server else { return Ok(outcome) };
        Ok(match self.select(server, address, None)? {
            Answer::Silence => outcome,
            answer => answer,
        })
    }

    /// Gets a new lease, for the `former` address if a server offers that.
    fn acquire(&self, former: Option<Ipv4Addr>, is_refused: bool) -> io::Result<Message> {
        let offer = self.discover(former)?;
        let (address, server) = (offer.yiaddr(), options::server(&offer).unwrap_or(NONE));
        let name = self.name_of(Some(server));
        // A new server does not offer an address at which the container answers, but may grant it.
        if let Some(former) = former.filter(|former| *former != address && !is_refused)
            && let Answer::Agreed(reply) = self.select(server, former, None)?
        {
            return Ok(*reply);
        }
        let Answer::Agreed(reply) = self.select(server, address, Some(offer.xid()))? else {
            return Err(io::Error::other(format!("{name} has offered {address}, but not granted it")));
        };
        // The original of an import has the same MAC address, and may still run.
        let user = match self.socket.find(address)?.filter(|hardware| *hardware != self.hardware) {
            Some(hardware) => cluster::HardwareAddress(hardware).to_string(),
            None if self.order.taken.parse() == Ok(address) => "another container or a service".to_owned(),
            None => return Ok(*reply),
        };
        let options = [DhcpOption::RequestedIpAddress(address), DhcpOption::ServerIdentifier(server)];
        self.socket.send(&self.message(MessageType::Decline, NONE, options), Peer::ALL)?;
        Err(io::Error::other(format!("{name} gave {address}, which {user} has; it is asked for another")))
    }

    fn discover(&self, wanted: Option<Ipv4Addr>) -> io::Result<Message> {
        let request = self.message(MessageType::Discover, NONE, wanted.map(DhcpOption::RequestedIpAddress));
        let is_offer = |reply: &Message| {
            reply.opts().has_msg_type(MessageType::Offer) && reply.yiaddr() != NONE && options::server(reply).is_some()
        };
        match self.ask(&request, Peer::ALL, OFFER_WITHIN, is_offer)? {
            Answer::Agreed(offer) => Ok(*offer),
            _ => Err(io::Error::other(format!("no DHCP server on {} offers an address", self.order.bridge))),
        }
    }

    /// Asks one server for `address`. `offer` is the transaction in which it has offered that.
    fn select(&self, server: Ipv4Addr, address: Ipv4Addr, offer: Option<u32>) -> io::Result<Answer> {
        let options = [DhcpOption::RequestedIpAddress(address), DhcpOption::ServerIdentifier(server)];
        let mut request = self.message(MessageType::Request, NONE, options);
        request.set_xid(offer.unwrap_or(request.xid()));
        self.ask(&request, Peer::ALL, ACK_WITHIN, |reply| {
            let is_granted = reply.opts().has_msg_type(MessageType::Ack) && reply.yiaddr() == address;
            options::server(reply) == Some(server) && (is_granted || reply.opts().has_msg_type(MessageType::Nak))
        })
    }

    /// Gives the address back, unless a machine answers for it: the original of an import has the same lease.
    fn release(&self, address: Ipv4Addr) -> io::Result<()> {
        if self.socket.find(address)?.is_some() {
            return Ok(());
        }
        let Some(server) = self.own_server() else { return Ok(()) };
        self.socket
            .send(&self.message(MessageType::Release, address, [DhcpOption::ServerIdentifier(server.address)]), server)
    }

    fn own_server(&self) -> Option<Peer> {
        Some(Peer { hardware: self.order.next_hop[..].try_into().ok()?, address: self.server? })
    }

    fn name_of(&self, server: Option<Ipv4Addr>) -> String {
        server.map_or_else(|| format!("the DHCP server on {}", self.order.bridge), |it| format!("the DHCP server {it}"))
    }

    /// Sends a message until an answer `counts`. A refusal stands only if no server agrees before the next sending.
    fn ask(
        &self,
        request: &Message,
        to: Peer,
        within: Duration,
        counts: impl Fn(&Message) -> bool,
    ) -> io::Result<Answer> {
        let (began, mut request, mut outcome) = (Instant::now(), request.clone(), Answer::Silence);
        let mut pause = RESEND_AFTER;
        while matches!(outcome, Answer::Silence) && began.elapsed() < within {
            // The second server of a failover pair answers only clients that have waited.
            self.socket.send(request.set_secs(began.elapsed().as_secs() as u16), to)?;
            // The transaction's number is random, so that clients which began together do not repeat together.
            let jittered = pause.mul_f64(0.75 + f64::from(request.xid() % 512) / 1_024.0);
            let resend = (Instant::now() + jittered).min(began + within);
            pause *= 2;
            while let Some(reply) = self.socket.receive(request.xid(), resend)? {
                let is_ours =
                    reply.opcode() == Opcode::BootReply && reply.hlen() == 6 && reply.chaddr() == self.hardware;
                match is_ours && counts(&reply) {
                    true if reply.opts().has_msg_type(MessageType::Nak) => {
                        outcome = Answer::Refused(options::server(&reply))
                    }
                    true => return Ok(Answer::Agreed(Box::new(reply))),
                    false => {}
                }
            }
        }
        Ok(outcome)
    }

    /// Returns a message of a new transaction, with the fields that table 5 of RFC 2131 allows for its kind.
    fn message(&self, kind: MessageType, own: Ipv4Addr, options: impl IntoIterator<Item = DhcpOption>) -> Message {
        let AskDhcp { host_name, client_id, .. } = self.order;
        let mut message = Message::new(own, NONE, NONE, NONE, &self.hardware);
        let mut all = vec![DhcpOption::MessageType(kind)];
        all.extend((!client_id.is_empty()).then(|| DhcpOption::ClientIdentifier(client_id.to_vec())));
        if matches!(kind, MessageType::Discover | MessageType::Request) {
            all.extend([
                DhcpOption::ParameterRequestList(options::WANTED.to_vec()),
                DhcpOption::MaxMessageSize(MESSAGE_MAX),
            ]);
            all.extend((!host_name.is_empty()).then(|| DhcpOption::Hostname(host_name.clone())));
            if own == NONE {
                message.set_flags(Flags::default().set_broadcast());
            }
        }
        message.set_opts(all.into_iter().chain(options).collect());
        message
    }
}
