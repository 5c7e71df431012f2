//! Searches every frame on the lab's networks for a text, as somebody on the LAN could.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::net::sockopt::{Timeout, set_socket_recv_buffer_size_force, set_socket_timeout};
use rustix::net::{AddressFamily, RecvFlags, SocketType, eth, recv, socket};

/// It ends when it is dropped.
pub struct Capture(Arc<Counts>);

#[derive(Default)]
struct Counts {
    bytes: AtomicU64,
    frames_with_text: AtomicU64,
}

impl Capture {
    /// Call it on a thread that is in the lab's network namespace.
    pub fn search_for(text: &'static str) -> Capture {
        let socket = socket(AddressFamily::PACKET, SocketType::RAW, Some(eth::ALL)).expect("a packet socket");
        set_socket_recv_buffer_size_force(&socket, 256 << 20).expect("a buffer for all frames");
        set_socket_timeout(&socket, Timeout::Recv, Some(Duration::from_secs(1))).expect("a time limit");
        let capture = Capture(Arc::default());
        let counts = Arc::downgrade(&capture.0);
        std::thread::spawn(move || {
            let mut buffer = vec![0; 128 << 10];
            while let Some(counts) = counts.upgrade() {
                let Ok((length, _)) = recv(&socket, &mut buffer[..], RecvFlags::empty()) else { continue };
                let has_text = String::from_utf8_lossy(&buffer[..length]).contains(text);
                counts.frames_with_text.fetch_add(u64::from(has_text), Ordering::SeqCst);
                counts.bytes.fetch_add(length as u64, Ordering::SeqCst);
            }
        });
        capture
    }

    /// Returns the bytes of all frames so far. A frame counts on each interface that it passes.
    pub fn bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::SeqCst)
    }

    pub fn frames_with_text(&self) -> u64 {
        self.0.frames_with_text.load(Ordering::SeqCst)
    }
}
