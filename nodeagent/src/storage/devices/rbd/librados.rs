//! Calls Ceph's client library, which is loaded at run time so that no build needs Ceph. Source: rados/librados.h.

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::io;
use std::ptr::{null, null_mut};

type Handle = *mut c_void;
type Text = *const c_char;

/// Maximum number of keys in a register, which has a few. It is the most that an OSD returns at once.
const KEYS_MAX: u64 = 1024;

/// Calls the function of that name. Each argument is given with its type in C.
macro_rules! call {
    ($library:expr, $name:literal ($($argument:expr => $type:ty),*) -> $result:ty) => {{
        let symbol = libc::dlsym($library, $name.as_ptr());
        if symbol.is_null() {
            return Err(io::Error::other(format!("librados lacks {:?}; install a newer Ceph", $name)));
        }
        std::mem::transmute::<Handle, unsafe extern "C" fn($($type),*) -> $result>(symbol)($($argument),*)
    }};
}

/// A connection to one pool. It lasts as long as the process.
pub struct Pool {
    library: Handle,
    cluster: Handle,
    pool: Handle,
}

// SAFETY: librados allows calls with these handles from all threads.
unsafe impl Sync for Pool {}

fn checked(code: c_int, doing: &str) -> io::Result<()> {
    if code >= 0 { Ok(()) } else { Err(io::Error::other(format!("{doing}: {}", io::Error::from_raw_os_error(-code)))) }
}

impl Pool {
    pub fn connect(config: &str, user: &str, name: &str) -> io::Result<Pool> {
        let (config, user, name) = (CString::new(config)?, CString::new(user)?, CString::new(name)?);
        let (mut cluster, mut pool) = (null_mut(), null_mut());
        // SAFETY: the types are those of the header, and every pointer outlives its call.
        unsafe {
            let library = libc::dlopen(c"librados.so.2".as_ptr(), libc::RTLD_LAZY);
            if library.is_null() {
                return Err(io::Error::other("librados.so.2 was not found; install ceph-common"));
            }
            checked(
                call!(library, c"rados_create"(&mut cluster => *mut Handle, user.as_ptr() => Text) -> c_int),
                "begin",
            )?;
            let read = call!(library, c"rados_conf_read_file"(cluster => Handle, config.as_ptr() => Text) -> c_int);
            checked(read, "read its configuration")?;
            let connected = call!(library, c"rados_connect"(cluster => Handle) -> c_int);
            checked(connected, if connected == -libc::ENOENT { "find its keyring and monitors" } else { "connect" })?;
            let opened = call!(library, c"rados_ioctx_create"(cluster => Handle, name.as_ptr() => Text, &mut pool => *mut Handle) -> c_int);
            checked(opened, "error opening pool").map(|()| Pool { library, cluster, pool })
        }
    }

    /// Adds a key to the object's map, or removes it.
    pub fn set_key(&self, object: &str, key: &str, is_there: bool) -> io::Result<()> {
        let (Pool { library, pool, .. }, object, key) = (self, CString::new(object)?, CString::new(key)?);
        // SAFETY: as above. The library copies the key.
        unsafe {
            let (write, key) = (call!(*library, c"rados_create_write_op"() -> Handle), key.as_ptr());
            match is_there {
                true => call!(*library, c"rados_write_op_omap_set"(
                    write => Handle, &key => *const Text, &c"1".as_ptr() => *const Text, &1 => *const usize, 1 => usize) -> ()),
                false => {
                    call!(*library, c"rados_write_op_omap_rm_keys"(write => Handle, &key => *const Text, 1 => usize) -> ())
                }
            }
            let code = call!(*library, c"rados_write_op_operate"(
                write => Handle, *pool => Handle, object.as_ptr() => Text, null_mut() => Handle, 0 => c_int) -> c_int);
            call!(*library, c"rados_release_write_op"(write => Handle) -> ());
            checked(code, "write a register")
        }
    }

    pub fn keys(&self, object: &str) -> io::Result<Vec<String>> {
        let (Pool { library, pool, .. }, object, mut keys) = (self, CString::new(object)?, Vec::<String>::new());
        let mut has_more = 1_u8;
        while has_more != 0 {
            let (after, mut list, mut inner) = (CString::new(keys.last().map_or("", String::as_str))?, null_mut(), 0);
            // SAFETY: as above. The operation writes `has_more` and `inner`, and a key lives until the end of its list.
            unsafe {
                let read = call!(*library, c"rados_create_read_op"() -> Handle);
                call!(*library, c"rados_read_op_omap_get_keys2"(read => Handle, after.as_ptr() => Text, KEYS_MAX => u64,
                    &raw mut list => *mut Handle, &raw mut has_more => *mut u8, &raw mut inner => *mut c_int) -> ());
                let code = call!(*library, c"rados_read_op_operate"(
                    read => Handle, *pool => Handle, object.as_ptr() => Text, 0 => c_int) -> c_int);
                let (mut key, mut value, mut length) = (null(), null(), 0);
                while code.min(inner) >= 0
                    && call!(*library, c"rados_omap_get_next"(
                        list => Handle, &mut key => *mut Text, &mut value => *mut Text, &mut length => *mut usize) -> c_int)
                        == 0
                    && !key.is_null()
                {
                    keys.push(CStr::from_ptr(key).to_string_lossy().into_owned());
                }
                call!(*library, c"rados_omap_get_end"(list => Handle) -> ());
                call!(*library, c"rados_release_read_op"(read => Handle) -> ());
                checked(code.min(inner), "read a register")?;
            }
        }
        Ok(keys)
    }

    /// Sends a command in JSON to the monitors, and returns its output.
    pub fn command(&self, json: &str) -> io::Result<String> {
        let (Pool { library, cluster, .. }, json) = (self, CString::new(json)?);
        let (mut output, mut length) = (null(), 0);
        // SAFETY: as above. The output has `length` bytes, and is freed once.
        unsafe {
            let code = call!(*library, c"rados_mon_command"(*cluster => Handle, &json.as_ptr() => *const Text, 1 => usize,
                c"".as_ptr() => Text, 0 => usize, &mut output => *mut Text, &mut length => *mut usize,
                null_mut() => Handle, null_mut() => Handle) -> c_int);
            let bytes = if output.is_null() { &[][..] } else { std::slice::from_raw_parts(output.cast(), length) };
            let text = String::from_utf8_lossy(bytes).into_owned();
            call!(*library, c"rados_buffer_free"(output => Text) -> ());
            checked(code, "ask the monitors").map(|()| text)
        }
    }
}
