//! Finds the containers whose volume is missing, and says which ways back they have.

use crate::model::alarm::AlarmText;
use crate::model::volume::VolumeState;
use crate::state::State;

/// Returns the name of each such container with the text of its alarm.
pub fn alarms(state: &State) -> impl Iterator<Item = (String, AlarmText)> {
    let missing = state.containers().filter(|container| container.volume == VolumeState::Missing);
    missing.map(|container| {
        let (name, storage) = (&container.spec.name, &container.spec.storage);
        let text = AlarmText::new(format!("the volume of {name} is missing from storage {storage}"))
            .then(format!("mount its disk or put the volume back, and {name} starts by itself"))
            .then(format!("or stop it, and run `quoratectl backup restore {name}`"))
            .then(format!("or give its files up with `quoratectl container start {name} --afresh`"));
        (name.to_string(), text)
    })
}
